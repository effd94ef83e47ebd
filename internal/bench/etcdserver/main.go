// Command etcdserver is etcd itself, built for `muster bench compare` to measure Muster against and for the
// differential tests. Its first argument may be etcdutl's command snapshot, which restores what both save.
package main

import (
	"os"

	"go.etcd.io/etcd/etcdutl/v3/etcdutl"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == "snapshot" {
		c := etcdutl.NewSnapshotCommand()
		c.SetArgs(os.Args[2:])
		if c.Execute() != nil {
			os.Exit(1)
		}
		return
	}
	etcdmain.Main(os.Args)
}
