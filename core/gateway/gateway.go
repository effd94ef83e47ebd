// Package gateway exists so that programs that embed a member and import it still compile.
//
// Deprecated: Use package [v3json].
package gateway

import "github.com/musterhq/muster/core/api/v3json"

// Service registers the JSON routes of a gRPC service.
type Service = v3json.Service
