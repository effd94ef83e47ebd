// Package source tells a registrar which services a host has. Each source states the instances it wants through Registrar.Set,
// and does nothing else: the registrar runs the checks and writes to the store.
//
//   - Dir follows a folder of service files, in Muster's YAML or Consul's JSON.
//   - API takes services over HTTP and keeps them in a file.
//   - ParseFlag reads a service from the command line, and Pod from a Kubernetes pod's annotations.
//   - Package docker follows containers.
//
// One bad file or request never affects another service. Services from the API and from annotations have registrar.TrustNone.
// All methods may be called from any goroutine.
package source
