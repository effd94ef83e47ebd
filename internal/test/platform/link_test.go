//go:build linux

package platform

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// A link replicates the registry and the keys below /config/ from the data centre "eu" to the data
// centre "us". It connects through a proxy that the test can disconnect.
type link struct {
	*process

	// servedAtCut says whether the remote service "api" had a serving instance at the last cut.
	servedAtCut bool
	// stale means that the link has been cut for at least linkStaleTime.
	stale bool
	// holding means that the source was restored or replaced, and has not been accepted yet.
	holding bool
	// held is the value that the replica of remoteKey may keep meanwhile.
	held string
	// skipsKey means that the source has a key that the link cannot copy.
	skipsKey bool

	proxy *testcluster.Proxy
}

func (w *world) newLink() *link {
	proxy := testcluster.NewProxy(0)
	w.onClose(proxy.Close)
	w.must(proxy.Forward(w.listenAddress(), w.remote.members[0].address()))
	access := slices.Concat([]string{"--endpoints=" + strings.Join(w.local.endpoints(), ",")},
		w.credentials("copy-eu").ClientFlags(""), w.credentials("link-us").ClientFlags("from-"))
	if w.enrolled() {
		access = []string{"--data-dir=link", "--name=link", "--enroll-file=" + w.local.linkTokenFile(), "--from-enroll-file=" + w.remote.linkTokenFile()}
	}
	p := w.newProcess("link", append([]string{
		"link", "eu", "--from=https://" + proxy.Endpoints[0], "--keys=/config/=/eu/config/",
	}, access...)...)
	p.daemon.Env = append(p.daemon.Env, "MUSTER_LINK_DATA_DIR=link") // the oldest links lack --data-dir
	return &link{proxy: proxy, process: p}
}

func (l *link) connect() {
	l.w.logf("connect the link")
	l.proxy.Connect()
}

func (l *link) cut() {
	l.w.logf("cut the link")
	l.servedAtCut = l.w.remoteServes()
	l.proxy.Disconnect()
}

func (l *link) isCut() bool { return l.proxy.Disconnected() }

// linkStatus is one replica in the output of `muster ctl dc list`.
type linkStatus struct{ To, State, Error string }

func (s linkStatus) healthy() bool { return s.State == "current" && s.Error == "" }

// status returns the state of both replicas, and the output of `muster ctl dc list`.
func (l *link) status() (copies []linkStatus, out string, err error) {
	if out, err = l.w.local.tryCtl("dc", "list", "-w", "json"); err != nil {
		return nil, "", err
	}
	var list struct{ Links []linkStatus }
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return nil, out, err
	}
	if len(list.Links) != 2 {
		return nil, out, fmt.Errorf("dc list shows %d replicas, want 2: %s", len(list.Links), out)
	}
	return list.Links, out, nil
}
