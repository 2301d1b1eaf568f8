//! Packs a project as a release, and installs releases.
