// Package compat checks that the current code still provides what the previous release's manual
// shows: Go names, commands, flags, configuration keys, HTTP routes, JSON fields, metrics, and the
// interfaces of the Python and Node clients. It also holds samples of every release's files. Only
// tests import it.
//
// Each subdirectory belongs to one release, and has these samples, which ../e2e/upgrade opens:
//
//   - stored.tar.gz contains a member's data, a snapshot and a registrar's lease file, and
//     stored.txt lists their contents.
//   - agent.tar.gz, since 0.3.0, contains the data directories of an agent and two linked members.
//   - secure.tar.gz, since 0.4.0, contains the remaining files: those of a cluster made with --init,
//     its hosts, runner, profile and exports, and those of a restored cluster and a joining member.
//     Its keys protect nothing. The list secureSamples in ../e2e/upgrade names the files.
//   - Each release's backup archive is in cmd/internal/cli/backup/testdata/archives.
//
// The previous release's directory also records its interface:
//
//   - Each [Kind] has a text file, with one name and its definition per line. [Hold] fails a test
//     for each name that was removed or changed, and explains the effect.
//   - breaks.txt lists the deliberate breaks. A line has the form "KIND NAME = TEXT", where TEXT is a
//     quotation from the break's upgrade step in CHANGELOG.md.
//
// New features need no entry until `make record-release` replaces the record.
package compat
