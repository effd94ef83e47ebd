package server

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
)

// A member that misses its data, because a disk is not mounted or a flag has changed, would
// bootstrap an empty cluster, and clients could not tell that from the real one. This file refuses
// such a start if the machine still has evidence of the real cluster.

// CheckEmptyStart returns the error of [Open] for a member that would bootstrap an empty cluster
// beside an existing cluster's admin profile or data directory. It changes no file. Call Prepare
// first.
func (c *Config) CheckEmptyStart() error {
	return errors.Join(c.checkNoStoppedMember(), c.checkNoAdminProfile())
}

// checkNoStoppedMember returns an error if the member would bootstrap a cluster in its default
// directory, beside that of a stopped member. Adding or omitting --name is enough to cause that.
func (c *Config) checkNoStoppedMember() error {
	if !c.dataDirImplied || !c.FoundsNow() || c.Sought() {
		return nil
	}

	entries, _ := os.ReadDir(".") // none on failure
	var stopped, flags []string
	for _, e := range entries {
		if c.isStoppedStranger(e.Name()) {
			stopped, flags = append(stopped, e.Name()), append(flags, "--data-dir "+pathWord(e.Name()))
		}
	}
	if len(stopped) == 0 {
		return nil
	}
	return config.Invalid(fmt.Errorf("refusing to create an empty cluster in %s, "+
		"beside a stopped member's data in %s: to use that data, add `%s`; to start afresh, add `--data-dir %s`",
		c.dataDir(), strings.Join(stopped, " and "), strings.Join(flags, "` or `"), c.dirWord()))
}

// isStoppedStranger reports whether dir is the default directory of a member that is not running,
// and that the settings do not list as a peer.
func (c *Config) isStoppedStranger(dir string) bool {
	name, isDefault := strings.CutSuffix(dir, ".muster")
	initial, _ := parseCluster(c.InitialCluster) // Validate has checked it
	if !isDefault || (name != c.Name && initial[name] != nil) {
		return false
	}
	return datadir.HasMember(vfs.OS(), dir) && !datadir.InUse(vfs.OS(), dir) && !c.joinsMemberIn(dir)
}

// joinsMemberIn reports whether --join or --join-others lists the stopped member in dir as another
// member. Those flags have no names, so only its data can tell.
func (c *Config) joinsMemberIn(dir string) bool {
	if len(c.Join) == 0 {
		return false
	}
	stopped, err := node.Salvage(vfs.OS(), dir)
	if err != nil {
		return false
	}

	others := slices.Concat(c.Join, c.JoinOthers)
	others = slices.DeleteFunc(others, func(u string) bool { return u == c.Join[0] }) // see mayBootstrap
	isListed := func(u string) bool { return slices.Contains(others, u) }
	return slices.ContainsFunc(stopped.View.Members, func(m membership.Member) bool {
		return m.ID == stopped.ID && slices.ContainsFunc(m.PeerURLs, isListed)
	})
}

// checkNoAdminProfile returns an error if --init would create a cluster although a member at this
// address has already written an admin profile.
func (c *Config) checkNoAdminProfile() error {
	if !c.managed.founding || c.OwnAdminProfile || keyring.Exists(c.keyringDir()) {
		return nil
	}

	first, _ := c.adminProfileDir() // Prepare has checked it
	filled := *c
	filled.applyDefaults() // for the advertised URLs
	var found, moves []string
	for n := 1; n <= maxProfiles; n++ {
		if dir := first + profileSuffix(n); filled.hadAdminProfile(dir) {
			found = append(found, dir)
			moves = append(moves, "mv "+pathWord(dir)+" "+pathWord(profile.AsideDir(dir, time.Now())))
		}
	}
	if len(found) == 0 {
		return nil
	}
	return config.Invalid(fmt.Errorf("--init: refusing to create an empty cluster in %s, "+
		"because the admin profile %s belongs to an existing cluster at this address: "+
		"mount the member's disk, or set --data-dir to its directory; if its data is lost, see %s; "+
		"to start afresh, first run `%s`",
		c.dataDir(), strings.Join(found, " and "), node.Runbook, strings.Join(moves, " && ")))
}

// hadAdminProfile reports whether dir holds the admin profile of a member at this address. The
// profile's endpoints count too, because they follow a member that has moved here.
func (c *Config) hadAdminProfile(dir string) bool {
	if c.wroteProfile(dir) {
		return true
	}
	p, err := profile.Open(dir)
	return err == nil && p.User() == enroll.User(enroll.Client, adminName) && c.isListedIn(p)
}
