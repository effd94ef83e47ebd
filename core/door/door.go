// Package door keeps programs that embed a member compiling.
//
// Deprecated: Use package [access].
package door

import "github.com/musterhq/muster/core/access"

// Part identifies an in-process client of a member.
type Part = access.Part
