package server

import (
	"context"
	"errors"
	"fmt"
	"os"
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
	if _, err := os.Stat(kept); err == nil && !datadir.Recovering(vfs.OS(), c.DataDir) {
		c.Logger.Warn(done+"; the flag was already applied at an earlier start", "to-do-it-again-rename", kept)
		return nil
	}
	opts := restore.Options{AdvanceRevision: true}
	opts.Advise = func(text string) { c.Logger.Warn("--force-new-cluster: check the enrolled identities", "advice", text) }
	s, revision, err := recovery.Recover(ctx, vfs.OS(), c.DataDir, opts)
	switch {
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
