// Package template, which may change in any release, keeps files up to date from Go templates over
// services and keys, with consul-template's function names.
//
// A [Renderer] has one goroutine for each reload command (group.go). That goroutine renders the
// templates that share the command, runs their check commands on temporary files, installs the
// output and runs the reload command. It then waits for a change in any data that they read.
//
// # Invariants
//
//   - One rendering sees one snapshot of the registry, and all keys at one revision.
//   - A template pins the topics that it reads in a partial catalog. Output that depends on a topic
//     that the snapshot lacks is never installed (topics.go).
//   - An existing file is left unchanged while the cluster is unreachable, a required key is
//     missing or would blank it (blank.go), or the template or its check fails.
//   - A list of instances becomes empty only on purpose: by deregistration, a drain, a change of
//     tags or an application's failing answer. If the last instances expire or stop answering, the
//     template still sees them, and the rest of the file is still updated (retain.go).
//   - An unusable replica of another data centre, or a key that the agent may no longer read, does
//     not block the rest of the file. The template sees the last known result, and the status
//     reports this (remote.go).
//   - A file is overwritten only if it cannot be replaced, if replacing it would lock out its reader,
//     or on request (inplace.go). It keeps its owner and group, or the loss is reported
//     (ownership.go).
//   - Each installed file is followed by a successful reload. A failed reload is retried, even
//     after a restart. Content does not stay if the reload works only without it (reject.go).
//   - Files that share a command are rendered at one revision. Those that have changed in the same
//     revision are installed and restored together (change.go).
//   - A file holds at most one offered value of the function "config", and only while its earlier
//     content is saved. The offer is accepted only after the reload has succeeded (offer.go).
//
// Commands run without a shell. The caller must take them from a file that only an administrator
// can write.
//
// A Renderer is safe for concurrent use.
package template
