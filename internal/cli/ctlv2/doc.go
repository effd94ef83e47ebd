// Package ctlv2 is `muster ctl` in the grammar of etcd's version 2: directories, set, get, mk, ls, rm, watch, exec-watch, members,
// users and roles over /v2. ETCDCTL_API=2 or --api 2 choose it, also under etcdctl's name.
//
// # Main types
//
// Command builds the tree of commands. An invocation is one run of a command: its streams, flags and client.
//
// # Guarantees
//
// Output, error lines and exit codes are those of etcdctl 3.4, recorded in testdata: 1 for wrong arguments and failures with members, users and roles, 2 for
// no connection, 4 for a refusal of a key's request, 5 for an unhealthy cluster.
//
// # Where it differs from etcdctl, on purpose
//
// Global flags may also stand after the command. A wrong --output is refused before anything is sent. The members are asked in
// the order given, not a random one. A refusal by the server is told in its words, where etcdctl may know only its status. Passwords
// are left out of --debug. exec-watch starts its commands in the order of the events and waits for them when it ends; its
// key is what stands before --, where etcdctl without a flag takes the command's last word for it.
// backup makes the data directory of a new cluster of one from that of a member, which may be running.
//
// # Concurrency
//
// A tree of commands runs once; nothing in the package is global.
package ctlv2
