package node

import (
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/base/termescape"
)

// Runbook is the page for all damage to a member's data.
const Runbook = "docs/operate/damage.md"

// IsDamage reports whether err says that a member's data is damaged, incomplete or outdated.
func IsDamage(err error) bool {
	return slices.ContainsFunc([]error{
		ErrLogGap, ErrNoCheckpoint, ErrNoLog, ErrOldData,
		wal.ErrCorrupt, checkpoint.ErrCorrupt, machine.ErrBadCheckpoint, datadir.ErrBadCounter,
	}, func(damage error) bool { return errors.Is(err, damage) })
}

// withRunbook adds the remedy to an error that reports damaged or outdated data.
func (c *Config) withRunbook(err error) error {
	if errors.Is(err, join.ErrLostData) {
		return fmt.Errorf("%w; see %s", err, Runbook)
	}
	if !IsDamage(err) {
		return err
	}
	return fmt.Errorf("%w; if the other members have a quorum, replace this one: %s; "+
		"otherwise find the newest readable data: stop all members, and run %s or its equivalent on each; see %s",
		err, c.replacement(),
		termescape.Command("muster ctl cluster recover --data-dir %s --rescue --name %s --dry-run",
			termescape.ShellWord(c.Dir), termescape.ShellWord(c.Name)), Runbook)
}

// replacement returns the steps that give this member the data of the others.
func (c *Config) replacement() string {
	steps := "move " + c.Dir + " and any --wal-dir aside, "
	switch {
	case c.EnrollsItself, len(c.JoinPeers) > 0 && !c.NeedsToken:
		return steps + "and start it again"
	case c.NeedsToken:
		return steps + "and start it without --init, and with MUSTER_ENROLL_TOKEN set to a token from " +
			termescape.Command("muster ctl token create --for member --name %s", termescape.ShellWord(c.Name))
	}
	return steps + "run " + termescape.Command("muster ctl member replace %s", termescape.ShellArgs(c.Name)) +
		", and start it with the settings that this prints"
}
