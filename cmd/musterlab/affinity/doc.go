// Package affinity, which may change in any release, starts processes on a chosen core. Its
// functions are safe for concurrent use. They require Linux, and return errors.ErrUnsupported
// elsewhere.
package affinity
