// Package template keeps files up to date from Go templates over services and keys, with consul-template's function names.
//
// A [Renderer] has one goroutine for each [File]. That goroutine renders the template, runs the check command on a temporary file, renames the
// temporary file over the destination and runs the reload command. It then waits for a change of anything that the template has read.
//
// # Invariants
//
//   - One rendering sees one snapshot of the registry, and all keys at one revision.
//   - An existing file is left alone while the cluster is out of reach, a required key is missing, or the template or its check fails.
//   - A list of instances becomes empty only on purpose: by deregistration, a drain or a change of tags. If the last instances expire or fail
//     their checks, the template goes on seeing them, and the rest of the file is still updated (retain.go).
//   - An unusable copy of another data centre, or a key that may no longer be read, does not stop the rest of the file. The
//     template sees the last known result, and the status says so (remote.go).
//   - Each installed file is followed by a successful reload. A failed reload is repeated, also after a restart.
//
// Commands run without a shell. The caller must take them from a file that only an administrator can write.
//
// A Renderer's methods may be called from any goroutine.
package template
