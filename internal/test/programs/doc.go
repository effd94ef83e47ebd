// Package programs tests when the real members and agents suspect programs that register themselves,
// and when they must not.
package programs
