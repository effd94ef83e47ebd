package upgrade

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens the samples that release 0.5.0 added to secureArchive.

const (
	sampleAddress = "localhost"
	suspectMarks  = "get --prefix /muster/v1/suspect/"
)

// recordNamesake leaves the directory of a machine that was refused because m2 is running.
func (s *secureSite) recordNamesake() {
	s.saveToken("token", "--for=member --name=m2")
	refused := s.start("", "server --dns-listen= --name=m2 --data-dir=refused --enroll-file=token "+
		"--listen-client-urls=https://127.0.0.1:6379 --listen-peer-urls=https://127.0.0.1:6380")
	refused.Wait(s.T, harness.WaitTimeout)
	harness.RequireText(s.T, refused.Log(), "which is running")
}

// awaitConfirmedTime waits for the time in m1's lock file. A lone member does not write it.
func (s *secureSite) awaitConfirmedTime() {
	harness.Eventually(s.T, "the lock file holds a time", func() bool { return s.read("m1/lock") != "" })
}

// recordFleet leaves a host group, a stable address, and a suspect ephemeral host whose check fails.
func (s *secureSite) recordFleet() {
	s.admin("host-group add fleet --services=broken --local-role=all")
	s.saveToken("token", "--for=agent --group=fleet --ephemeral")
	s.write("h4/agent.yaml", "node: {name: h4, addr: 10.0.0.4}\n"+
		"services: [{name: broken, ports: {http: 80}, checks: [{tcp: '127.0.0.1:1'}]}]\n")
	h4 := s.agent("h4", "--enroll-file=../token")

	const checks = "h4/agent/lease.json.checks"
	s.awaitFile(checks)
	harness.Eventually(s.T, "the check has a history", func() bool {
		return strings.Contains(s.read(checks), "history")
	})
	harness.Eventually(s.T, "h4 has registered", func() bool {
		return strings.Contains(s.admin("service list"), "broken")
	})
	h4.Kill()
	harness.Eventually(s.T, "a host is suspect", func() bool { return s.admin(suspectMarks) != "" })

	s.admin("pki address " + sampleAddress)
}

// recordUnfinishedRecovery leaves a copy of a stopped member whose recovery was interrupted.
func (s *secureSite) recordUnfinishedRecovery(member string) {
	dir := filepath.Join(s.dir, "recovering")
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(s.dir, member))); err != nil {
		s.Fatal(err)
	}

	errInterrupted := errors.New("interrupted")
	disk := vfs.NewFault(vfs.OS(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRemove && filepath.Ext(op.Name) == ".wal" {
			return errInterrupted
		}
		return nil
	})
	_, _, err := recovery.Recover(s.Context(), disk, dir, restore.Options{})
	if !errors.Is(err, errInterrupted) {
		s.Fatalf("the recovery returned %v, want %v", err, errInterrupted)
	}
}

// openLevel4Samples reads the samples. The member m1 must have just started, because the suspect
// mark ends with its lease.
func (s *secureSite) openLevel4Samples() {
	s.admin("service show broken", "h4")
	s.admin(suspectMarks, "suspect")
	s.admin("host-group list", "fleet", "broken")
	s.admin("identity list", "h4", "ephemeral")
	s.admin("pki address", sampleAddress)

	s.agent("h4", "--dns-listen=").Await(s.T, harness.WaitTimeout, "registered an instance")
	harness.Eventually(s.T, "h4 is no longer suspect", func() bool { return s.admin(suspectMarks) == "" })

	s.run("ctl cluster recover --data-dir=recovering")
	recovered := s.plainServer("recovering")
	s.run("ctl --endpoints="+plainMember+" get --prefix --keys-only crowd/", "crowd/")
	s.stop(recovered)
}
