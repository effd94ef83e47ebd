package server

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// forceNewCluster implements --force-new-cluster. It takes effect only once, so that a restart with
// the flag still set does not drop the members that have joined in the meantime.
func (c *Config) forceNewCluster(ctx context.Context) error {
	if !c.ForceNewCluster {
		return nil
	}
	const done = "--force-new-cluster: remove this flag from the member's configuration"
	kept := filepath.Join(c.DataDir, datadir.BeforeRecovery)
	opts := restore.Options{AdvanceRevision: true}
	opts.Advise = func(text string) { c.Logger.Warn("--force-new-cluster: check the enrolled identities", "advice", text) }
	s, revision, err := recovery.Force(ctx, vfs.OS(), c.DataDir, opts)
	switch {
	case errors.Is(err, recovery.ErrApplied):
		c.Logger.Warn(done+"; "+err.Error(), "to-apply-it-again", "first start the member once without it")
		return nil
	case errors.Is(err, node.ErrNoMember), errors.Is(err, recovery.ErrAlone):
		c.Logger.Warn(done + "; there are no other members to drop")
		return nil
	case err != nil:
		return fmt.Errorf("--force-new-cluster: %w", err)
	}
	c.Logger.Warn(done+"; this member is now a new single-member cluster", "given-up", strings.Join(s.OthersNames(), ","),
		"may-be-lost", "writes that the other members acknowledged after "+s.LastHeard.UTC().Format(time.RFC3339), "revision", revision, "kept", kept)
	return nil
}

// rearmForceNewCluster lets --force-new-cluster act again after a start without it. The node must be
// open, so that a start that fails does not count.
func (c *Config) rearmForceNewCluster() {
	if c.ForceNewCluster {
		return
	}
	if err := recovery.Rearm(vfs.OS(), c.DataDir); err != nil {
		c.Logger.Warn("cannot record the start without --force-new-cluster, so that flag may not act", "error", err)
	}
}
