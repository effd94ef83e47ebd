// Package server is `muster server`: flags and wiring around core/server. parts.go lists what a member serves beside the core,
// and each part has a file with its settings.
//
// [Command] is the command; [AsEtcd] tells whether the program stands in for etcd.
// What belongs to the process is here too: signals, exit codes, what systemd is
// told (ready, alive, stopping), the runtime's settings. A second signal ends the process at once; a member that does not
// close within five seconds ends as after a crash.
//
// It refuses what core/server's Config.Validate refuses, with exit code 2 and
// before the data directory or a port is touched.
package server
