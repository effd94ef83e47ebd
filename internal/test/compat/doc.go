// Package compat checks that the current code still provides everything that earlier releases did:
// exported Go names, commands, flags, configuration keys, HTTP routes, JSON fields, metrics, and
// the interfaces of the Python and Node clients. Only tests import it.
//
//   - Each subdirectory records one release. It has a text file for each [Kind], with one name and
//     its definition per line. The clients' files are empty before 0.6.0.
//   - [Hold] fails a test for each name that was removed or changed, and explains the effect.
//   - stored.tar.gz contains a member's data, a snapshot and a registrar's lease file, and
//     stored.txt lists their contents. Package internal/test/e2e opens them.
//   - agent.tar.gz, since 0.3.0, contains the data directories of an agent and two linked members.
//   - secure.tar.gz, since 0.4.0, contains the remaining files: those of a cluster made with --init,
//     its hosts, runner, profile and exports, and those of a restored cluster and a joining member.
//     Its keys protect nothing. The list secureSamples in internal/test/e2e names the files.
//   - Each release's backup archive is in cmd/internal/cli/backup/testdata/archives.
//   - breaks.txt lists deliberate changes with their reasons. docs/operate/upgrade.md describes
//     them for users.
//
// New features need no entry until `make record-release` records the next release.
package compat
