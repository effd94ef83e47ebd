// Package member mounts Muster's extensions on core/server: the service registry, DNS, recipes,
// link metrics, inspection, the web console, and the leader's work for Consul's sessions.
//
// Each extension is called a part and has its own file. [Parts] lists the parts and holds their
// settings. The parts are clients of the member that they run in. core/server starts and stops them
// through Config.Background. The leader's rules for hosts and services are in package sweep.
package member
