"""A small gRPC client for calls with one response. It needs much less processor time than grpcio."""
