//go:build linux

package platform

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

func hostEvents() []event {
	return []event{
		{name: "agent-restart", run: agentRestart, nests: true},
		{name: "agent-kill", run: agentKill, nests: true},
		{name: "agent-reload", run: agentReload, nests: true},
		{name: "host-death", run: hostDeath, long: true},
		{name: "start-in-outage", run: startInOutage},
		{name: "new-address", run: newAddress},
		{name: "damaged-state", run: damagedState},
		{name: "full-disk", run: fullDisk},
		{name: "clone", run: clone, slow: true},
		{name: "foreign-endpoint", run: foreignEndpoint, slow: true},
	}
}

func agentRestart(w *world) {
	h := pick(w, w.hosts)
	h.stop()
	w.flip(w.webOn(h))
	h.start()
}

func agentKill(w *world) {
	h := pick(w, w.hosts)
	h.kill()
	w.flip(w.webOn(h))
	w.changeIn(w.local)
	h.start()
}

func agentReload(w *world) {
	h := pick(w, w.hosts)
	w.flip(w.webOn(h))
	h.reload()
}

// hostDeath keeps a host down until its instances have expired.
func hostDeath(w *world) {
	h := pick(w, w.hosts)
	w.serve(w.webOn(h))
	h.kill()
	h.dead = true
	w.during(nobody, w.check)
	w.registersAnew(h)
	h.start()
}

// startInOutage starts an agent with an outdated local cache while the cluster is down.
func startInOutage(w *world) {
	h := pick(w, w.hosts)
	w.remember()
	h.stop()
	w.changeKey(w.local)
	w.local.kill()
	w.during(everybody, func() {
		h.start()
		w.check()
		h.expectProblem("")
	})
	w.local.start()
}

func newAddress(w *world) {
	h := pick(w, w.hosts)
	w.serve(w.webOn(h))
	w.move(h)
	h.reload()
}

// move gives a host a new address. The agent learns it at its next reload or start.
func (w *world) move(h *host) {
	h.addr = w.instanceAddress()
	w.logf("%s moves to %s", h.name, h.addr)
}

// stateFiles returns the regular files in an agent's data directory.
func (h *host) stateFiles() []string {
	dir := h.w.path(h.name + "/data")
	entries, err := os.ReadDir(dir)
	h.w.must(err)
	var files []string
	for _, e := range entries {
		if e.Type().IsRegular() {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	return files
}

// damagedState empties, truncates or overwrites all of an agent's state files.
func damagedState(w *world) {
	h, kind := pick(w, w.hosts), w.rng.IntN(3)
	h.kill()
	for _, file := range h.stateFiles() {
		data, err := os.ReadFile(file)
		w.must(err)
		damaged := [][]byte{nil, data[:len(data)/2], make([]byte, len(data))}[kind]
		w.logf("damage %s: %d bytes left", filepath.Base(file), len(damaged))
		w.must(os.WriteFile(file, damaged, 0o600))
	}
	w.registersAnew(h)
	h.start()
	h.stuck = required
	w.during(nobody, func() {
		w.flip(w.webOn(h))
		w.check()
	})
	h.stuck = 0
	// The agent renames damaged files and keeps reporting them as a problem until the operator
	// deletes them.
	for _, file := range h.stateFiles() {
		if ext := filepath.Ext(file); ext == ".unusable" || ext == ".damaged" {
			w.must(os.Remove(file))
		}
	}
}

// fullDisk makes all of an agent's file writes fail. The files that the agent renders from
// templates may become outdated, but all its other answers must stay correct.
func fullDisk(w *world) {
	h := pick(w, w.hosts)
	pid := h.daemon.Cmd.Process.Pid
	var normal unix.Rlimit
	w.logf("the disk of %s is full", h.name)
	w.must(unix.Prlimit(pid, unix.RLIMIT_FSIZE, nil, &normal))
	w.must(unix.Prlimit(pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Max: normal.Max}, nil))
	h.stuck = required
	w.during(func(p *probe) bool { return p.at == h.process && p.reader == templateReader }, func() {
		w.changeKey(w.local)
		w.flip(w.webOn(h))
		w.check()
		h.expectProblem("")
	})
	h.stuck = 0
	w.logf("the disk of %s has room", h.name)
	w.must(unix.Prlimit(pid, unix.RLIMIT_FSIZE, &normal, nil))
}

// clone starts a copy of a host, with its data directory, at another address.
func clone(w *world) {
	h := pick(w, w.hosts)
	w.serve(w.webOn(h))
	twin := w.newHost("clone"+strconv.Itoa(len(w.processes)), h.services...)
	for _, file := range h.stateFiles() {
		data, err := os.ReadFile(file)
		w.must(except(err, os.ErrNotExist))
		if err == nil { // a temporary file may be gone already
			w.write(twin.name+"/data/"+filepath.Base(file), string(data))
		}
	}
	if w.enrolled() {
		w.copyIdentity(h, twin)
	}
	w.logf("%s is a copy of %s", twin.name, h.name)
	twin.configure(h)
	twin.process.start()
	w.expect("a status shows that two hosts share a name", func() error {
		if twin.reports(h.name) == nil {
			return nil
		}
		return h.reports(h.name)
	})
	// The two agents may give the host either address, so only the problems are compared.
	h.stuck = required
	want := w.expectedProblems()
	w.expect("the members list the clone", func() error {
		return w.onEachMember(func(m *member) error { return w.compareProblems(m, want) })
	})
	h.stuck = 0
	twin.kill()
}

// foreignEndpoint adds an endpoint of another cluster to an agent's endpoints. Both clusters have
// the same users. It then stops the agent's own cluster. The agent must not switch to the other
// cluster, because that cluster would grant a lock that is already held.
func foreignEndpoint(w *world) {
	h := pick(w, w.hosts)
	own := h.endpoints
	h.endpoints = slices.Concat(w.local.endpoints(), w.foreign.endpoints())
	h.reload()
	w.check()
	var lock string
	acquire := func() (response, error) {
		return call(w.ctx, w.plain, http.MethodPost, asReader(h.http)+lock+"?wait=0&ttl=10m", "")
	}
	w.retry("acquire a lock", func() error {
		lock = w.newLock()
		_, err := acquire()
		return err
	})
	requireHeld := func() response {
		r, err := acquire()
		if err == nil {
			w.violated("%s granted %s, which is held", h.name, lock)
		}
		return r
	}
	w.foreign.start()
	w.foreign.addUsers()
	w.local.kill()
	w.during(everybody, func() {
		if w.rng.IntN(2) == 0 {
			h.restart()
		}
		w.expect("the status of "+h.name+" names the foreign endpoint", func() error {
			requireHeld()
			return h.reports(w.foreign.members[0].address())
		})
		w.check()
	})
	w.local.start()
	h.stuck = allowed // the agent may not try the foreign endpoint again
	w.during(nobody, func() {
		w.changeIn(w.local)
		w.check()
		w.expect("the lock is still held", func() error {
			if r := requireHeld(); r.code != http.StatusConflict {
				return errors.New("got status " + strconv.Itoa(r.code))
			}
			return nil
		})
	})
	h.stuck = 0
	w.foreign.destroy()
	h.endpoints = own
	h.reload()
}
