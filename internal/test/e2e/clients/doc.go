// Package clients tests the Python and Node clients against the Go client and ctl, and runs the
// examples.
package clients
