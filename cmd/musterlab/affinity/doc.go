// Package affinity starts processes on a chosen core. Its functions are safe for concurrent use.
// They require Linux, and return errors.ErrUnsupported elsewhere.
package affinity
