package upgrade

import (
	"strings"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

// This file records and opens the sample of a link that has overwritten a local change. Release
// 0.8.0 added it to secureArchive.

const sourceMember = "127.0.0.1:6379"

func (s *secureSite) sourceServer() *harness.Process {
	return s.server("--name=eu --data-dir=linked/eu --listen-client-urls=http://" + sourceMember +
		" --listen-peer-urls=http://127.0.0.1:6380 --initial-advertise-peer-urls=http://127.0.0.1:6380")
}

func (s *secureSite) startKeyLink() *harness.Process {
	return s.start("", "link eu --endpoints="+plainMember+" --from="+sourceMember+" --keys-only --keys=/config/=/eu/")
}

// copyValue writes a key in the source, and waits until the replica has the value.
func (s *secureSite) copyValue(value string) {
	harness.Put(s.T, harness.Connect(s.T, sourceMember), "/config/a", value)
	replica := harness.Connect(s.T, plainMember)
	harness.Eventually(s.T, "the link has copied "+value, func() bool {
		r := harness.Get(s.T, replica, "/eu/a")
		return r.Count > 0 && string(r.Kvs[0].Value) == value
	})
}

// hasOverwriteInCursor reports whether the link's cursor names the key and the link's last write.
func (s *secureSite) hasOverwriteInCursor() bool {
	client := harness.Must[*sdk.Client](s.T)(sdk.Open(s.Context(), sdk.Config{Endpoints: []string{plainMember}}))
	defer client.Close()

	copies, _, err := linkstate.KeyCopies(s.Context(), client)
	if err != nil || len(copies) != 1 {
		s.Fatalf("the replicas: got %+v, %v", copies, err)
	}
	return copies[0].Written != 0 && strings.Contains(copies[0].Overwritten.Problem(), `"/eu/a"`)
}

func (s *secureSite) recordKeyLink() {
	eu, us := s.sourceServer(), s.plainServer("linked/us")
	s.run("ctl --endpoints=" + sourceMember + " dc name eu")
	s.run(plainCtl + "dc name us")
	link := s.startKeyLink()
	s.copyValue("1")

	// The cursor names a key whose local deletion the link has undone.
	s.stop(link)
	s.run(plainCtl + "del /eu/a")
	harness.Put(s.T, harness.Connect(s.T, sourceMember), "/config/a", "2")
	link = s.startKeyLink()
	s.copyValue("2")
	cluster.Eventually(s.T, time.Minute, time.Second, "the cursor names the key", s.hasOverwriteInCursor)
	link.Kill()
	s.stop(us)
	s.stop(eu)
}

func (s *secureSite) openKeyLink() {
	eu, us := s.sourceServer(), s.plainServer("linked/us")
	if !s.hasOverwriteInCursor() {
		s.Errorf("the cursor does not name the overwritten key:\n%s", s.run(plainCtl+"dc list"))
	}

	link := s.startKeyLink()
	s.copyValue("3")
	link.Kill()
	s.stop(us)
	s.stop(eu)
}
