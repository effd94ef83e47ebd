//go:build !unix

package server

// OwnerProblem returns "", because only Unix reports the owners of files.
func (*Config) OwnerProblem() string { return "" }

func (*Config) warnOfRoot() {}
