// Package e2e and the packages below it test the muster binary from outside, as a supervisor, client
// or resolver would. They use etcd's Go client, etcdctl, dig, signals, full disks, damaged files and
// malformed input.
//
// Each package covers a subject of the manual, and names its files after commands and features. The
// pages are in docs:
//
//   - members: operate/members.md, operate/sizing.md, operate/doctor.md, operate/history.md,
//     guides/explain.md, the systemd units and the demo.
//   - etcd: reference/etcd-api.md, reference/etcd-flags.md, reference/etcd-endpoint.md and
//     operate/from-etcd.md.
//   - services: guides/sidecar.md, guides/services.md, guides/dns.md, reference/http.md,
//     reference/health.md and reference/signals.md.
//   - agent: guides/agent.md, operate/host-groups.md and reference/agent.md.
//   - recipes: concepts/leases.md, concepts/queues.md, guides/shell.md and guides/http-recipes.md.
//   - clients: guides/python-node.md, guides/config.md, reference/output.md and the examples.
//   - security: operate/identities.md, operate/apply.md, operate/ca.md, operate/tls.md,
//     guides/network.md and guides/login.md.
//   - recovery: operate/backup.md, operate/snapshots.md, operate/restore.md, operate/recover.md and
//     operate/damage.md.
//   - upgrade: operate/upgrade.md.
//   - overload: operate/limits.md and reference/limits.md.
//   - long: design/testing.md, design/measurements.md and operate/alerts.md.
//
// Every test calls slot.Parallel first, which shares the machine between all packages. The exceptions
// are in overload, whose tests need the machine alone, and in long.
//
// Package harness has the helpers that several of them use. The module in etcdctl pins the version
// of etcd's command. Package internal/test/chaos tests random kills.
//
// With -short all tests are skipped: they take minutes, and the race detector cannot observe other
// processes.
package e2e
