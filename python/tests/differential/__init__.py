"""Continues, with today's package, the jobs whose steps earlier Python packages have stored."""
