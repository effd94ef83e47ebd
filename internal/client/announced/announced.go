// Package announced records the instances that stand for this process, so that its readers of
// settings can name them. The record is global, because a program need not use one client for both.
package announced

import (
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// Variable lists the instances that others have registered for the process, separated by spaces.
// A sidecar sets it.
const Variable = "MUSTER_INSTANCES"

type instance struct {
	cluster uint64
	name    string
}

var process = struct {
	sync.Mutex
	instances map[any]instance // by owner
	listeners map[chan struct{}]bool
}{instances: make(map[any]instance), listeners: make(map[chan struct{}]bool)}

// Name returns an instance's name as a reader reports it.
func Name(ns, service, id string) string { return service + "." + ns + "/" + id }

// Set records that owner has registered the named instance in a cluster.
func Set(owner any, cluster uint64, name string) {
	change(func() { process.instances[owner] = instance{cluster, name} })
}

// Remove forgets the instance of owner, if it has one.
func Remove(owner any) { change(func() { delete(process.instances, owner) }) }

func change(apply func()) {
	process.Lock()
	defer process.Unlock()

	apply()
	for c := range process.listeners {
		chanutil.Signal(c) // never blocks
	}
}

// Notify signals c after each change, until stop is called.
func Notify(c chan struct{}) (stop func()) {
	process.Lock()
	defer process.Unlock()

	process.listeners[c] = true
	return func() {
		process.Lock()
		defer process.Unlock()
		delete(process.listeners, c)
	}
}

// Names returns the instances of [Variable] and those in the cluster, sorted and separated by spaces.
func Names(cluster uint64) string {
	process.Lock()
	defer process.Unlock()

	names := strings.Fields(os.Getenv(Variable))
	for _, in := range process.instances {
		if in.cluster == cluster {
			names = append(names, in.name)
		}
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}
