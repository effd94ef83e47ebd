// Package server implements `muster server` and `muster import`. It configures core/server and the
// optional components in cmd/internal/member. It also handles signals, exit codes, systemd
// notifications and runtime tuning.
//
// An invalid configuration ends the command with exit code 2 before it touches the data directory
// or a port. A second signal ends the process at once. A member that does not shut down within five
// seconds exits as if it had crashed.
package server
