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
	"github.com/musterhq/muster/internal/vfs"
)

// forceNewCluster does what --force-new-cluster asks for, once: with the flag still there at a later start, the members that
// joined meanwhile would be given up, too.
func (c *Config) forceNewCluster(ctx context.Context) error {
	if !c.ForceNewCluster {
		return nil
	}
	const done = "--force-new-cluster: take it out of this member's flags"
	kept := filepath.Join(c.DataDir, datadir.BeforeRecovery)
	_, err := os.Stat(kept)
	if _, half := os.Stat(filepath.Join(c.DataDir, datadir.Restoring)); err == nil && half != nil {
		c.Logger.Warn(done+"; it did its work at an earlier start", "to-do-it-again-delete", kept)
		return nil
	}
	s, revision, err := recovery.Recover(ctx, vfs.OS(), c.DataDir, restore.Options{AdvanceRevision: true})
	switch {
	case errors.Is(err, node.ErrNoMember), errors.Is(err, recovery.ErrAlone):
		c.Logger.Warn(done + "; this member has no others to give up")
		return nil
	case err != nil:
		return fmt.Errorf("--force-new-cluster: %w", err)
	}
	c.Logger.Warn(done+"; this member is a new cluster of its own", "given-up", strings.Join(s.OthersNames(), ","),
		"may-be-lost", "what they acknowledged without this one after "+s.LastHeard.UTC().Format(time.RFC3339), "revision", revision, "kept", kept)
	return nil
}
