// Package cmd has no code. Its directory holds the programs, which stand on the libraries and the
// core.
//
// The directory muster is the only shipped binary, and musterlab is the laboratory that measures
// it. The directory internal has a package for each program or part of one, such as the member, the
// agent and the command line; internal/support has the helpers that only they use. Code belongs
// here unless a library or a test outside this tree needs it.
package cmd
