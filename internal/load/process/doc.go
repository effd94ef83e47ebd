// Package process reads the CPU time and memory of local processes, and finds the process that
// listens on a port.
//
// CPU time comes from the process's POSIX clock, which has nanosecond resolution and includes
// exited threads. The 10 ms clock ticks would be too coarse for short runs. All functions are safe
// for concurrent use. They require Linux; elsewhere, those that can fail return
// errors.ErrUnsupported.
package process
