"""Process-wide services: settings, threads, event loops, logging and exit."""
