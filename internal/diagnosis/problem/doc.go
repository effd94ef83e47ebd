// Package problem contains the rules that find what is broken: in services, hosts, links, queues,
// quotas, certificates, backups and the cluster itself. The console, "muster ctl doctor" and the
// metrics show their result.
//
// [Find] is a pure function of a [State]. It groups by cause, so a lost host is one problem however
// many services it ran, and so are manyHosts hosts that are lost at most lossGap apart.
//
// Find uses only the keys that the caller may read, so neither a problem's existence nor its text
// reveals anything else. Filtering one shared list would give wrong causes: a lost host for one
// caller is a vanished service for another.
//
// Finding a problem is cheap, and [Finding.Describe] does the rest. A page of results or a count
// therefore costs little even if every service is down.
//
// # Services
//
// The severity of a service is one function of a few facts, in severity.go. The other rules only
// choose the kind of the problem that covers the service, and describe it. A test compares that
// function with the table in testdata/severity.md, and a test in package sweep checks the manual's
// three invariants against generated histories. A change must keep them.
//
// Three facts outlast the keys that show them, so the leader records them (see package sweep): an
// outage, the instances that have left during their drains, and that a lost host was replaced.
// Without a record, as in a full store, the rules use what the store's history still holds, and
// otherwise report the higher severity.
//
// An outage also ends when all instances of a service without a minimum are removed cleanly before
// it ever started. All of them, including those removed in the previous 15 minutes, must still have
// been starting, and a compaction must not have hidden that.
//
// Silent instances count as down once their leases have expired. A service without local instances
// is down if no data centre in its failover list has a healthy one.
//
// Without a minimum, a redeployment that never passes its checks, and is removed before it has an
// outage, looks like a deliberate shutdown. Workers count towards a minimum.
//
// # Grouping
//
// A lost host's problem covers each of its services until the host has been replaced for it.
// The cluster's problem for leases that expired together covers their services too, and is critical
// if one has only silent instances. Agents with the same problem share one. An outage is not
// resolved while another problem covers it.
//
// A host whose drain ends before it returns is lost, unless its agent was stopped during
// maintenance.
//
// # Accidents
//
// A service vanishes when its last instance, which was not draining, leaves in one of these ways:
//
//   - Its lease expires, or another client revokes it.
//   - deregister_after removes it.
//   - Its container, or the command of "muster registrar run", fails or is killed without having
//     been told to stop. The exit codes 0, 130 and 143, and a host's shutdown, are a clean stop.
//   - A client deletes a range that includes its key, or deletes the key while a registrar, an
//     agent or discovery.Announce maintains it.
//
// # Settings
//
// A reader is stuck if, for two minutes, it has not returned from a rollout or has stayed on an
// earlier revision. A template also gets its wait.max. A return that fails with an error is
// reported at once. An offer that a put or a restore has invalidated is not abandoned.
//
// A reader's error may quote the value. These problems therefore need the right to read the key,
// its offer and its reports, and are not recorded in the history.
package problem
