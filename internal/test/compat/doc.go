// Package compat holds today's program to what earlier releases offered: exported
// Go names, commands, flags, configuration keys, HTTP routes, JSON fields, metrics.
// Only tests import it.
//
//   - A folder here is named after the release whose records it has: one text file for each
//     [Kind], a thing and what it means on each line.
//   - [Hold] fails a test for each thing that is gone or means something else, and
//     says whom that breaks.
//   - stored.tar.gz has a member's data, a snapshot and a registrar's lease file, and stored.txt what is in them: internal/test/e2e opens them.
//   - agent.tar.gz has an agent's data directory and those of two linked members, from 8d35abb on.
//   - breaks.txt lists what changed all the same, with the reason. docs/operate/upgrade.md tells users.
//
// What is new needs no line before it is released: `make record-release` writes the next folder then.
package compat
