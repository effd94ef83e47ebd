// Package overload tests members and agents under more load than they can serve. Its tests need the
// machine alone, so they run one at a time, while no other package does.
package overload
