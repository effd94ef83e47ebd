package server

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
)

// securePage describes how a member that has data but no TLS becomes a secure cluster.
const securePage = "docs/operate/secure.md"

// dirWord returns the data directory as an argument that means the same in any working directory.
func (c *Config) dirWord() string { return pathWord(c.dataDir()) }

func pathWord(path string) string {
	abs, _ := filepath.Abs(path) // empty if the working directory is gone
	return termescape.ShellWord(cmp.Or(abs, path))
}

// startCommand returns a command, in backquotes, that starts this member with the given flags. It
// names the data directory, because the default depends on --name and on the working directory, and
// a member that misses its data creates a new cluster.
func (c *Config) startCommand(flags string) string {
	return "`muster server --data-dir " + c.dirWord() + " " + flags + "`"
}

// StartNote returns the note with which a command that has prepared dir says how to serve its data.
// The default directory depends on --name and on the working directory, so it is easily missed.
func StartNote(dir string) string {
	return "Note: name this directory in the member's settings, as in `muster server --data-dir " + pathWord(dir) + "`."
}

// describeAgain returns the remedy for a member with data and CA keys whose saved settings are unusable.
func (c *Config) describeAgain() string {
	name, fill := "NAME", "its name and this machine's address"
	if c.Name != Default().Name {
		name, fill = termescape.ShellWord(c.Name), "this machine's address"
	}
	return fmt.Sprintf("start the member once with %s, as in %s, which keeps its data",
		fill, c.startCommand("--name "+name+" --init ADDRESS"))
}

// errNoKeyring returns the error for a start that needs CA keys in a directory that has only data.
// If the member may never have had any, the way to get them comes first.
func (c *Config) errNoKeyring(hadKeys bool) error {
	secure := ""
	if !hadKeys {
		secure = "to make it a secure cluster that keeps its data, follow " + securePage + "; "
	}
	return fmt.Errorf("%s holds a member without CA keys: %s"+
		"if it was restored from a snapshot of a secure cluster, run `muster pki import FILE --data-dir %s`, "+
		"or, without an export, see 'muster pki reset'; "+
		"to keep a cluster that was set up by hand, start it without --init or a token, and see 'muster pki adopt'; "+
		"to start afresh, use another --data-dir; if its keys were lost, see %s",
		c.dataDir(), secure, c.dirWord(), node.Runbook)
}

// withRemedy adds the steps that depend on this member's settings to an error of Open.
func (c *Config) withRemedy(err error) error {
	switch {
	case errors.Is(err, errNoSuchAddress) && c.hasData():
		return fmt.Errorf("%w: if its address has changed, %s; if the directory %s is a copy of another member's, %s",
			err, c.moveSteps(), c.dataDir(), c.joinSteps())
	case errors.Is(err, node.ErrForeignDir) && c.hasData():
		return fmt.Errorf("%w; if it was copied in order to add a member, %s", err, c.joinSteps())
	case errors.Is(err, node.ErrDuplicateMember):
		return fmt.Errorf("%w: to add a member, %s", err, c.joinSteps())
	}
	return markPermanent(err)
}

// markPermanent marks a refusal of the member's data that a restart would repeat, so that systemd
// does not restart the member. A file also counts as damaged if a system call failed to read it, but
// that call may succeed the next time.
func markPermanent(err error) error {
	refused := node.IsDamage(err) || errors.Is(err, keyring.ErrDamaged) || errors.Is(err, datadir.ErrSharedLog)
	if _, failedCall := errors.AsType[syscall.Errno](err); refused && !failedCall {
		return config.Invalid(err)
	}
	return err
}

// moveSteps says how to start this member at a new address.
func (c *Config) moveSteps() string {
	saved := c.managed.saved
	if saved == nil {
		return "put the new one in all of the member's URL flags, and keep --data-dir " + c.dirWord()
	}

	client, peer := portOf(c.ListenClientURLs), portOf(c.ListenPeerURLs)
	flags := "--listen-client-urls https://ADDRESS:" + client + " --listen-peer-urls https://ADDRESS:" + peer
	if saved.Init != "" {
		flags = strings.TrimSuffix("--init ADDRESS:"+client, ":"+defaultClientPort)
	}
	return "start the member with the new one, as in " + c.startCommand(flags) +
		", and correct any other URL flags (if all members have moved, see docs/operate/addresses.md)"
}

// joinSteps says how a machine with a copy of a member's directory becomes a member of its own.
func (c *Config) joinSteps() string {
	const aside = "move the directory aside, "
	switch {
	case c.OwnAdminProfile, c.managed.saved == nil && len(c.Join) > 0:
		return aside + "and start again with a --name that no member has"
	case c.managed.saved != nil || c.managed.peer:
		return aside + "save a token from `muster ctl token create --for member` as FILE, and run " +
			c.startCommand("--name NAME --enroll-file FILE") + " with a name that no member has"
	}
	return aside + "run `muster ctl member add NAME --peer-urls=URL --learner` with a new name " +
		"and this machine's peer URL, start with the settings that it prints, and run `muster ctl member promote ID`"
}

// warnOfLostProfile warns if the admin profile that this member wrote is gone.
func (c *Config) warnOfLostProfile() {
	saved := c.managed.saved
	if saved == nil || saved.AdminProfile == "" || c.managed.founding || c.NewAdminProfile || c.OwnAdminProfile {
		return
	}
	if _, err := profile.Open(saved.AdminProfile); !errors.Is(err, fs.ErrNotExist) {
		return
	}

	flags := "--new-admin-profile"
	if usual, _ := new(Config).adminProfileDir(); usual != saved.AdminProfile {
		flags += " --admin-profile " + pathWord(saved.AdminProfile)
	}
	c.Logger.Warn("the admin profile is missing", "directory", saved.AdminProfile,
		"remedy", "if no administrator can log in, restart this member once with "+c.startCommand(flags)+
			" and its other flags; any copy of the previous profile then stops working")
}
