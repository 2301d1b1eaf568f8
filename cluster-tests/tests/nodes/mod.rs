//! What each node offers and refuses: protocols, limits, settings and telemetry.

mod capacity;
mod containers;
mod error_headers;
mod invalid_requests;
mod monitoring;
mod protocols;
mod refused_starts;
mod system_service;
mod telemetry;
mod traces;
