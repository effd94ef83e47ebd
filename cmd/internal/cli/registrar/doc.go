// Package registrar implements `muster registrar`, a sidecar that keeps services registered, either
// from a configuration file or for the lifetime of one command.
//
// This package handles flags, processes and signals. The top-level registrar package does the
// registration.
//
// # The wrapped command
//
// The command runs in its own process group. Package proctree decides which members get a forwarded
// signal, and keeps the terminal usable.
//
// The first stop signal is forwarded only after the instances have been drained, a second one is
// forwarded immediately, and a third kills the command. A [stopper] decides when each process gets
// the signal. When the command has exited, the registrar deregisters, and then waits for the
// processes that the signal can stop. It kills none of them. All children are reaped, as PID 1 must
// do. The exit code is that of the command, or 128 plus the signal that terminated it. An
// [ExitError] carries the code to main.
//
// # Startup errors
//
// The registrar fails before it registers anything if the API address is not on loopback, if the
// configuration has unknown fields, or if the command cannot be found (exit code 127).
package registrar
