// Package door exists so that older programs that embed a member still compile.
//
// Deprecated: Use package [access].
package door

import "github.com/musterhq/muster/core/access"

// Part identifies an in-process client of a member.
type Part = access.Part
