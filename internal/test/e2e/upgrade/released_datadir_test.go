package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens the files of members that release 0.10.0 added to secureArchive.

const (
	lateFirst  = "--name=first --data-dir=late/first --join=http://127.0.0.1:3380 --join-token-file=join-token "
	lateSecond = "--name=second --data-dir=late/second --join=http://127.0.0.1:3380 --join-token-file=join-token "
	lateCtl    = "ctl --endpoints=127.0.0.1:5379 --user=" + rootLogin + " "
	plainURLs  = "--listen-client-urls=http://" + plainMember + " --listen-peer-urls=http://127.0.0.1:3380 " +
		"--initial-advertise-peer-urls=http://127.0.0.1:3380 "
	secondURLs = "--listen-client-urls=http://127.0.0.1:5379 --listen-peer-urls=http://127.0.0.1:5380 " +
		"--initial-advertise-peer-urls=http://127.0.0.1:5380 "
)

func (s *secureSite) check(errs ...error) {
	s.Helper()
	if err := errors.Join(errs...); err != nil {
		s.Fatal(err)
	}
}

func (s *secureSite) path(name string) string { return filepath.Join(s.dir, name) }

func (s *secureSite) copyDir(from, to string) { s.check(os.CopyFS(s.path(to), os.DirFS(s.path(from)))) }

// recordLateMember leaves a member that has copied the history and the authors from one that is gone.
func (s *secureSite) recordLateMember() {
	first := s.server(lateFirst + plainURLs)
	for _, command := range []string{
		"user add " + rootLogin, "user grant-role root root", "user add " + readerLogin, "user grant-role anne root",
		"auth enable", "put /early/a 1 --user=" + readerLogin,
	} {
		s.run(plainCtl + command)
	}
	s.awaitFile("late/first/history/access-*")
	s.stop(first) // its checkpoint now has the write, so the second member never sees the command
	first = s.server(lateFirst + plainURLs)

	second := s.server(lateSecond + secondURLs)
	s.awaitFile("late/second/history/access-*-*")
	harness.Eventually(s.T, "the second member has fetched the authors", func() bool {
		files := harness.Must[[]string](s.T)(filepath.Glob(s.path("late/second/checkpoints/*.authors")))
		return len(files) > 0 && strings.Contains(string(harness.Read(s.T, files[len(files)-1])), "anne")
	})

	id := regexp.MustCompile(`(\w+), started, first`).FindStringSubmatch(s.run(lateCtl+"member list", "first"))[1]
	harness.Eventually(s.T, "the first member is removed", func() bool {
		return s.start("", lateCtl+"member remove "+id).Wait(s.T, harness.WaitTimeout).Success()
	})
	first.Kill()
	s.run(lateCtl + "put /late/a 1")
	s.stop(second)
	s.check(os.RemoveAll(s.path("late/first")))
}

func (s *secureSite) openLateMember() {
	m := s.server(lateSecond + secondURLs + "--history-retention=800000h")
	s.run(lateCtl+wholeHistory+" --kind=access", "user add", "anne")
	s.run(lateCtl+"explain key /early/a", "anne")
	s.stop(m)
}

// recordLogOwner leaves a member with --wal-dir. The archive cannot hold its link to the log.
func (s *secureSite) recordLogOwner() {
	m := s.plainServer("apart/data --wal-dir=" + s.path("apart/wal"))
	s.run(plainCtl + "put greeting hello")
	s.stop(m)
	s.check(os.Remove(s.path("apart/data/log")))
}

func (s *secureSite) openLogOwner() {
	// The record must name the directory that was unpacked here. The copy is in another folder, where
	// only that record leads to the original.
	inode := harness.Must[os.FileInfo](s.T)(os.Stat(s.path("apart/data"))).Sys().(*syscall.Stat_t).Ino
	s.replace("apart/wal/data-dir", `\n\d+\n/.*/apart/data\n`, fmt.Sprintf("\n%d\n%s\n", inode, s.path("apart/data")))
	s.copyDir("apart/data", "elsewhere/copy")
	for _, dir := range []string{"apart/data", "elsewhere/copy"} {
		s.check(os.Symlink(s.path("apart/wal"), s.path(dir+"/log")))
	}
	s.requireRefusedStart("--name=plain --data-dir=elsewhere/copy "+plainURLs, "belongs to "+s.path("apart/data"))

	m := s.plainServer("apart/data --wal-dir=" + s.path("apart/wal"))
	s.run(plainCtl+"get greeting", "hello")
	s.stop(m)
}

// recordUnfinishedBootstrap puts a broken link in place of the log, which stops a new member just
// after its first checkpoint.
func (s *secureSite) recordUnfinishedBootstrap() {
	s.check(os.Mkdir(s.path("unborn"), 0o700), os.Symlink("missing", s.path("unborn/log")))
	s.launchServer("--name=plain --data-dir=unborn "+plainURLs).Wait(s.T, harness.WaitTimeout)
	s.check(os.Remove(s.path("unborn/log")))
	s.awaitFile("unborn/checkpoints/*.db")
}

// openUnfinishedBootstrap needs the marker, because a member refuses a checkpoint without a log.
func (s *secureSite) openUnfinishedBootstrap() { s.stop(s.plainServer("unborn")) }

// recordRecoveries leaves a member on which --force-new-cluster has acted twice, one that has started
// without the flag since, and a restored member that has seen its old cluster with a quorum.
func (s *secureSite) recordRecoveries() {
	m := s.plainServer("forced")
	for _, greeting := range []string{"first", "second"} {
		s.run(plainCtl + "put greeting " + greeting)
		s.run(plainCtl + "member add absent --learner --peer-urls=http://127.0.0.1:5380")
		s.stop(m)
		m = s.plainServer("forced --force-new-cluster")
		if greeting == "first" {
			s.stop(m)
			m = s.plainServer("forced")
		}
	}
	s.run(plainCtl + "member add absent --learner --peer-urls=http://127.0.0.1:5380")
	s.stop(m)
	s.copyDir("forced", "rearmed")

	// The old cluster dials the restored member, because that has the address of its learner.
	m = s.plainServer("rearmed")
	s.run(plainCtl + "snapshot save blocked.db")
	s.run("ctl snapshot restore blocked.db --data-dir=blocked --name=blocked " +
		"--initial-advertise-peer-urls=http://127.0.0.1:5380")
	blocked := s.launchServer(blockedFlags)
	s.awaitContent("blocked/old-cluster", "blocked")
	blocked.Kill()
	s.stop(m)
	s.check(os.Remove(s.path("blocked.db")))
}

// A member that listens only on loopback does not wait for its old cluster to dial.
const blockedFlags = "--name=blocked --data-dir=blocked " + secondURLs +
	"--listen-peer-urls=http://0.0.0.0:5380 --allow-insecure"

func (s *secureSite) openRecoveries() {
	for dir, keepsLearner := range map[string]bool{"forced": true, "rearmed": false} {
		m := s.plainServer(dir + " --force-new-cluster")
		if list := s.run(plainCtl + "member list"); strings.Contains(list, ":5380") != keepsLearner {
			s.Errorf("after a start of %s with --force-new-cluster, the members are:\n%s", dir, list)
		}
		s.stop(m)
	}

	s.run("ctl snapshot restore forced/before-recovery-1.db --data-dir=earlier" + plainIdentity)
	m := s.plainServer("earlier")
	s.run(plainCtl+"get greeting", "first")
	s.stop(m)

	blocked := s.launchServer(blockedFlags)
	blocked.Await(s.T, harness.WaitTimeout, "not serving, because clients would write to two clusters")
	harness.RequireText(s.T, blocked.Log(), "http://127.0.0.1:3380")
	blocked.Kill()
}

// recordInheritedCertAuth leaves the export of a member that requires client certificates, and a
// restored member that has inherited that from the export.
func (s *secureSite) recordInheritedCertAuth() {
	const admin = "ctl --profile=./strict/admin "
	m := s.server("--name=strict --data-dir=strict/data --admin-profile=./strict/admin --client-cert-auth " +
		"--init=" + secureMember)
	s.write("strict/passphrase", "a sample's passphrase")
	s.run(admin + "pki export strict/ca.age --passphrase-file=strict/passphrase")
	s.run(admin + "snapshot save strict/snapshot.db")
	s.stop(m)
	s.importStrictCA("strict/imported")
	s.check(os.RemoveAll(s.path("strict/data")))
}

func (s *secureSite) importStrictCA(dir string) {
	s.run("ctl snapshot restore strict/snapshot.db --name=strict --data-dir=" + dir +
		" --initial-advertise-peer-urls=https://127.0.0.1:2380")
	s.run("pki import strict/ca.age --passphrase-file=strict/passphrase --data-dir=" + dir)
}

func (s *secureSite) openInheritedCertAuth() {
	s.importStrictCA("strict/again")
	for _, dir := range []string{"strict/imported", "strict/again"} {
		if !server.RequiresClientCert(s.path(dir)) {
			s.Errorf("%s does not require client certificates", dir)
		}
	}
}
