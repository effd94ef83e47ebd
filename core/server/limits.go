package server

// defaultMaxConns caps client connections when the file descriptor limit is higher or unknown.
const defaultMaxConns = 1 << 16
