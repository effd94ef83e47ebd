// Package source, which may change in any release, provides the sources of a registrar's services.
// A source only declares its instances through Registrar.Set; the registrar runs the checks and
// writes to the store.
//
//   - [Dir] follows a directory of service files in Muster's YAML or Consul's JSON and HCL.
//   - [API] accepts services over HTTP and saves them in a file.
//   - [ParseFlag] reads a service from the command line, and [Pod] reads services from a Kubernetes
//     pod's annotations.
//   - Package docker follows containers.
//
// An invalid file or request never affects other services. Services from the API and from
// annotations have registrar.TrustNone. All methods are safe for concurrent use.
package source
