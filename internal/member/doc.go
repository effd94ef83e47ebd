// Package member mounts Muster's extensions on core/server: the service registry, DNS, recipes,
// link metrics, inspection and the web console.
//
// [Parts] holds their settings and lists them; each part has its own file. The parts are clients of
// the member that they run in. core/server starts and stops them through Config.Background.
package member
