// Command etcdserver is etcd, built for `musterlab compare` and the differential tests. If its
// first argument is "snapshot", it runs etcdutl's snapshot command instead, which can restore
// snapshots from etcd and from Muster.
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
