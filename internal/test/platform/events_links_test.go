//go:build linux

package platform

import (
	"fmt"
	"slices"
	"strconv"
)

func linkEvents() []event {
	return []event{
		{name: "link-cut", run: linkCut},
		{name: "link-stale", run: linkStale, long: true},
		{name: "link-kill", run: linkKill, long: true},
		{name: "source-restored", run: sourceRestored},
		{name: "source-replaced", run: sourceReplaced, long: true, manual: true},
		{name: "failover", run: failover},
	}
}

// linkCut disconnects the link. Local changes must still take effect, and the replica must catch up
// afterwards.
func linkCut(w *world) {
	w.link.cut()
	w.during(remoteData, func() {
		w.changeIn(w.local)
		w.check()
		w.meanwhile()
		w.changeIn(w.remote)
	})
	w.link.connect()
}

// linkStale disconnects the link until the replica counts as stale. Every component that reads the
// replica must then mark its answers as stale.
func linkStale(w *world) {
	w.link.cut()
	w.during(remoteData, func() {
		for _, i := range w.instancesIn(w.remote) {
			w.flip(i)
		}
		w.changeKey(w.remote)
		w.pause(linkStaleTime)
		w.link.stale = true
		w.changeIn(w.local)
		w.check()
		w.expect("dc list shows the problem", func() error {
			copies, out, err := w.link.status()
			if slices.ContainsFunc(copies, func(s linkStatus) bool { return s.State == "current" }) {
				return fmt.Errorf("got %s", out)
			}
			return err
		})
		for _, h := range w.hosts {
			h.expectProblem("eu")
		}
	})
	w.link.stale = false
	w.link.connect()
}

func linkKill(w *world) {
	w.link.kill()
	w.changeIn(w.remote)
	w.link.start()
}

// sourceRestored restores the remote data centre from a backup, which undoes a health change, a
// drain and a write to a key.
func sourceRestored(w *world) {
	remote := w.instancesIn(w.remote)
	w.serve(remote...)
	restore := w.remote.backUp()
	w.setDrained(remote[0], true)
	w.setHealthy(remote[1], false)
	w.changeKey(w.remote)
	w.check()
	w.link.held = w.keys[remoteKey]
	restore()
	acceptSource(w)
}

// acceptSource is called after the link's source cluster was restored or replaced. In that state
// the link holds keys and postpones deletes. The function checks the answers, and then accepts
// the new source with --accept-source, as the documentation describes.
func acceptSource(w *world) {
	w.link.holding = true
	w.during(nobody, w.check)
	w.link.holding = false
	name := "accept" + strconv.Itoa(len(w.processes))
	p := w.newProcess(name, slices.Concat(w.link.args, []string{"--accept-source"})...)
	p.start()
	w.check()
	p.kill()
}

// sourceReplaced bootstraps the other data centre again, with the same flags and instances.
func sourceReplaced(w *world) {
	w.link.held = w.keys[remoteKey]
	w.remote.destroy()
	w.remote.start()
	w.changeKey(w.remote)
	w.provisionRemote()
	for _, i := range w.instancesIn(w.remote) {
		i.drained = false
		w.setHealthy(i, true)
	}
	acceptSource(w)
}

// failover takes all local instances of the service "api" out of traffic, and then returns one of
// them to traffic.
func failover(w *world) {
	api := w.instancesWhere(func(i *instance) bool { return i.service == "api" })
	w.serve(api...)
	local := slices.DeleteFunc(api, func(i *instance) bool { return i.in != w.local })
	for _, i := range local {
		if w.rng.IntN(2) == 0 {
			w.setHealthy(i, false)
		} else {
			w.setDrained(i, true)
		}
	}
	w.check()
	w.meanwhile()
	w.serve(pick(w, local))
}
