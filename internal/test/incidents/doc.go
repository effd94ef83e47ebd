// Package incidents measures how many requests the clients of a service lose during incidents, with
// Muster and with Consul. It contains only tests, and they run on Linux. `make bench-incidents`
// runs the benchmark, and docs/design/measurements.md describes its method.
//
// Each run builds a site in its own network: three servers, some hosts with an agent and an
// application, and a client host with an agent and nginx. The test binary also acts as the
// applications and the clients. A system sets up and operates Muster or Consul on a site, so that
// each incident is written once. To add an incident, add it to the table named incidents.
// The system named sidecars has no agents: its applications run under `muster registrar run`.
// In the system named programs, they register themselves through the agents, with discovery.Serve.
//
// `make load-balancer` uses the same sites to test hosts that reach Muster through HAProxy.
package incidents
