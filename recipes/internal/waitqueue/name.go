package waitqueue

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// slashLane is the lane of a lock or election whose name ends in a slash.
const slashLane = "/"

// Locate returns Config.Prefix and Config.Lane for the named lock or election.
//
// Given the name "a/", etcd's clients write and wait under "a//". Clients of the name "a" do both
// under "a/". A waiter that writes under "a//" and waits on "a/" sees all of them, and all of them
// see it.
func Locate(name string) (prefix, lane string) {
	if strings.HasSuffix(name, "/") {
		return name, slashLane
	}
	return name + "/", ""
}

// sharedKeys returns the key that a call creates if Config.Shared is set, and its twin. An earlier
// call on the lease has created the twin if it spelled the name the other way. The call must adopt
// the twin, or it would wait for itself.
func (c Config) sharedKeys() (key, twin string) {
	other := slashLane
	if c.Lane == slashLane {
		other = ""
	}
	lease := fmt.Sprintf("%x", c.Session.Lease())
	return c.Prefix + c.Lane + lease, c.Prefix + other + lease
}

// oldest returns the key with the lowest create revision among the results of single-key reads.
func oldest(reads []sdk.OpResult) (kv sdk.KV, found bool) {
	for _, r := range reads {
		if next, ok := r.Get.First(); ok && (!found || next.CreateRevision < kv.CreateRevision) {
			kv, found = next, true
		}
	}
	return kv, found
}
