package upgrade

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens the samples of members that were started with --join. Release 0.6.0
// added them to secureArchive.

const (
	podFlags = "--name=pod --data-dir=pod/data --admin-profile=./pod/admin " +
		"--join-enroll --join=https://127.0.0.1:7380 --join-token-file=join-token " +
		"--listen-client-urls=https://127.0.0.1:7379 --listen-peer-urls=https://127.0.0.1:7380 " +
		"--initial-advertise-peer-urls=https://127.0.0.1:7380"
	podRecovery = podFlags + " --recover-member=pod --recover-cluster="
	podCtl      = "ctl --profile=./pod/admin "
)

// pairFlags returns the flags of a member of the cluster in the folder "pair". Each machine has its
// own ports.
func pairFlags(machine int, name, dir string) string {
	return fmt.Sprintf("--name=%s --data-dir=pair/%s --join=http://127.0.0.1:7180 --join-token-file=join-token "+
		"--listen-client-urls=http://127.0.0.1:7%[3]d79 --listen-peer-urls=http://127.0.0.1:7%[3]d80 "+
		"--initial-advertise-peer-urls=http://127.0.0.1:7%[3]d80", name, dir, machine)
}

// requireRefusedStart starts a member that must fail with the given text.
func (s *secureSite) requireRefusedStart(flags, want string) {
	s.Helper()
	p := s.launchServer(flags)
	if p.Wait(s.T, harness.WaitTimeout).Success() {
		s.Errorf("muster server %s has succeeded", flags)
	}
	harness.RequireText(s.T, p.Log(), want)
}

// recordPair leaves one of two voters, an outdated copy of it, and a refused namesake of the other.
func (s *secureSite) recordPair() {
	s.write("join-token", "0123456789abcdef")
	s.stop(s.server(pairFlags(1, "p1", "p1")))
	err := os.CopyFS(filepath.Join(s.dir, "pair/reverted"), os.DirFS(filepath.Join(s.dir, "pair/p1")))
	if err != nil {
		s.Fatal(err)
	}

	p1 := s.server(pairFlags(1, "p1", "p1"))
	p2 := s.server(pairFlags(2, "p2", "p2"))
	harness.Eventually(s.T, "p2 is a voter", func() bool {
		return !strings.Contains(s.run("ctl --endpoints=127.0.0.1:7179 member list"), "true")
	})
	s.requireRefusedStart(pairFlags(4, "p2", "refused"), "which is running")
	harness.Eventually(s.T, "the lock file holds a time", func() bool { return s.read("pair/p1/lock") != "" })
	s.stop(p1)

	// A member that listens only on loopback may not wait long enough for p2 to dial.
	const reachable = " --listen-peer-urls=http://0.0.0.0:7180 --allow-insecure"
	s.requireRefusedStart(pairFlags(1, "p1", "reverted")+reachable, "has newer data")
	p2.Kill()
	os.RemoveAll(filepath.Join(s.dir, "pair/p2"))
}

// openPair reads the samples without p2, so that only the markers can cause the refusals.
func (s *secureSite) openPair() {
	s.requireRefusedStart(pairFlags(1, "p1", "reverted"), "at an earlier start")

	confirmed := time.Unix(0, int64(binary.BigEndian.Uint64([]byte(s.read("pair/p1/lock")))))
	isPast := confirmed.Before(time.Now()) // a member ignores a time from its future
	p1 := s.launchServer(pairFlags(1, "p1", "p1"))
	p1.Await(s.T, harness.WaitTimeout, "current-at")
	logged := regexp.MustCompile(`"current-at":"(.*?)"`).FindStringSubmatch(p1.Log())[1]
	if got := harness.Must[time.Time](s.T)(time.Parse(time.RFC3339, logged)); isPast && !got.Equal(confirmed) {
		s.Errorf("p1 reports that its data was current at %v, want %v", got, confirmed)
	}

	s.requireRefusedStart(pairFlags(4, "p2", "refused"), "a member with its name was running")
	p1.Kill()
}

// recordPod leaves the volume of a member that enrolled and was recovered through the rendezvous.
// The recovery has suspended two tokens, and the one with three uses is reinstated.
func (s *secureSite) recordPod() {
	pod := s.server(podFlags)
	s.awaitPod()
	s.run(podCtl + "token create --for=agent --services=web --uses=2")
	created := s.run(podCtl + "token create --for=agent --services=web --uses=3")
	written := s.run(podCtl + "put greeting hello -w fields")
	s.write("pod/old-cluster", regexp.MustCompile(`"ClusterID" : (\d+)`).FindStringSubmatch(written)[1])
	s.stop(pod)

	pod = s.server(podRecovery + s.read("pod/old-cluster"))
	s.awaitPod()
	s.run(podCtl + "token reinstate --ttl=90d " + regexp.MustCompile(`muster1\S+`).FindString(created))
	s.stop(pod)
}

func (s *secureSite) awaitPod() {
	harness.Eventually(s.T, "the pod's profile works", func() bool {
		return s.start("", podCtl+"get greeting").Wait(s.T, harness.WaitTimeout).Success()
	})
}

func (s *secureSite) openPod() {
	// Tokens expire by the real clock, so they are read from the stopped member.
	stopped, err := node.Salvage(vfs.OS(), filepath.Join(s.dir, "pod/data"))
	if err != nil {
		s.Fatal(err)
	}
	var tokens string
	for _, g := range stopped.View.Auth.Grants() {
		tokens += fmt.Sprintf("uses=%d suspended=%t extended=%t\n", g.Uses, g.Suspended, g.Extended != 0)
	}
	harness.RequireText(s.T, tokens, "uses=2 suspended=true extended=false", "uses=3 suspended=false extended=true")

	key := s.read("pod/admin/client.key")
	pod := s.server(podRecovery + s.read("pod/old-cluster"))
	harness.RequireText(s.T, pod.Log(), "ignoring --recover-cluster")
	s.run(podCtl+"get greeting", "hello")
	s.stop(pod)
	if s.read("pod/admin/client.key") != key {
		s.Error("the pod has replaced its admin profile")
	}
}
