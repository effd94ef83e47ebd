// Package exchange is the machine's side of the exchange that package enroll describes.
//
// A member is verified during the TLS 1.3 handshake, before the machine presents its key or sends a
// secret. Verification uses signatures alone. It needs neither a host name nor a correct clock, so
// that a machine can renew after any length of time.
//
// Every request is safe to repeat. If a member is slow, the request is therefore also sent to the
// next one, and the first good answer counts.
package exchange
