package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/vfs"
)

// A restored member that has seen its old cluster with a quorum never starts by itself. It cannot tell an
// operator who stops that cluster from a reboot or an outage, after which the cluster comes back.
//
// The file datadir.OldCluster has one of the contents below, which begin with the format's version.
// Any other content blocks the member too.
const (
	// markBlocked is followed by the peer URLs of the old members.
	markBlocked = "1 blocked "
	// markReplaces means that the member only waits until the old cluster has no quorum.
	markReplaces = "1 replaces"
)

// MarkReplacement records that the old cluster of the restored data in dir is being shut down for good.
// A member that sees the last of that cluster then starts without --ignore-old-cluster.
func MarkReplacement(fs vfs.FS, dir string) error {
	return datadir.ReplaceFile(fs, dir, datadir.OldCluster, []byte(markReplaces))
}

// readOldClusterMark returns the content of datadir.OldCluster, or "" if there is none. It removes a mark
// that the operator has overridden, or that the member no longer needs because it has served.
func (n *Node) readOldClusterMark() (string, error) {
	path := filepath.Join(n.cfg.Dir, datadir.OldCluster)
	mark, err := datadir.ReadFile(n.cfg.FS, path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return "", nil
	case err == nil && (n.cfg.IgnoreOldCluster || !n.restored):
		return "", errors.Join(n.cfg.FS.Remove(path), n.cfg.FS.SyncDir(n.cfg.Dir))
	}
	return string(mark), err
}

// block records that the old cluster at the URLs has a quorum, and then acts like stayBlocked.
func (n *Node) block(ctx context.Context, urls []string) error {
	mark := markBlocked + strings.Join(urls, ",")
	if err := datadir.ReplaceFile(n.cfg.FS, n.cfg.Dir, datadir.OldCluster, []byte(mark)); err != nil {
		n.cfg.Logger.Error("cannot record that this member is blocked, so do not restart it", "error", err)
	}
	return n.stayBlocked(ctx, mark, "still has a quorum")
}

// stayBlocked returns when ctx ends. The process does not exit, so that doctor finds both clusters.
func (n *Node) stayBlocked(ctx context.Context, mark, evidence string) error {
	at := strings.TrimPrefix(mark, markBlocked)
	n.cfg.WaitsFor(AwaitsOldCluster + at + " to be given up; if it is meant to replace that cluster, " +
		"stop all old members and start it once with --ignore-old-cluster; otherwise stop it and see " + Runbook)
	for {
		n.cfg.Logger.Error("this member was restored or recovered, but its old cluster "+evidence+"; "+
			"not serving, because clients would write to two clusters",
			"old-members", at,
			"if-they-have-the-current-data", "stop this member, "+n.cfg.replacement(),
			"to-replace-their-data", "stop all old members, move their data directories aside, "+
				"and start this member once with --ignore-old-cluster",
			"see", Runbook)
		if !retry.Sleep(ctx, time.Minute) {
			return ctx.Err()
		}
	}
}
