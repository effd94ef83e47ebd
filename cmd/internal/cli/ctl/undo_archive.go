package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/sdk"
)

const otherClusterFlag = "allow-other-cluster"

// readArchive returns the state at m in the archive of --from. If the archive has several
// timelines, it also returns the name of the one that it used, because a revision can be ambiguous
// where a time is not.
func (o *undoFlags) readArchive(ctx context.Context, v *invocation, prefix string, m moment.Moment) (past keysync.State, timeline string, _ error) {
	backup, err := o.archive.Open(ctx)
	if err != nil {
		return past, "", err
	}
	// Fail before a long replay if the cluster is unusable. The response also has its history ID.
	readCtx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	if _, err := v.client.Get(readCtx, prefix, sdk.WithPrefix(), sdk.WithCountOnly()); err != nil {
		return past, "", err
	}
	catalog, err := backup.Catalog(ctx)
	if err != nil {
		return past, "", err
	}
	// A cluster keeps its lineage when it is restored from a backup.
	own, _ := historyid.Parse(v.client.History())
	isOwn := func(h historyid.ID) bool { return own.Known() && own.Lineage == h.Lineage }
	if !o.otherCluster && len(catalog.Timelines) > 0 && !slices.ContainsFunc(catalog.Timelines, func(t *archive.Timeline) bool { return isOwn(t.History) }) {
		return past, "", refuseOtherCluster(backup, own)
	}
	// Only the replay can choose the timeline, because a wrong clock misdates the catalog.
	res, err := replay.Restore(ctx, backup, m, replay.Options{
		Timeline: o.archive.Timeline, AnyCluster: !o.otherCluster, Progress: archiveflags.Progress(v.err),
	})
	if err != nil {
		return past, "", hintIfTooLate(err)
	}
	past = keysync.FromView(res.View, 0)
	if _, history, _ := archive.ParseTimelineName(res.Base.Timeline); !isOwn(history) {
		if !o.otherCluster {
			return keysync.State{}, "", refuseOtherCluster(backup, own)
		}
		past = past.Unrelated()
	}
	if len(catalog.Timelines) > 1 {
		timeline = res.Base.Timeline
	}
	return past, timeline, nil
}

// refuseOtherCluster returns the error for an archive that may not belong to the cluster.
func refuseOtherCluster(backup *vault.Vault, own historyid.ID) error {
	text := fmt.Sprintf("%v is a backup of another cluster", backup)
	if !own.Known() {
		text = fmt.Sprintf("cannot tell whether %v is a backup of this cluster, which reports no history ID", backup)
	}
	return &failure{code: exitError, text: text, hint: "check --from and --endpoints; to copy the archive's keys anyway, add --" + otherClusterFlag}
}

// hintIfTooLate adds the remedies to an error about a moment after the end of the archive.
func hintIfTooLate(err error) error {
	if !errors.Is(err, archive.ErrTooLate) {
		return err
	}
	return &failure{
		code: exitError, text: err.Error(), cause: err,
		hint: "drop --from to read that state from the cluster, or wait until the backup has stored a later change",
	}
}

// hintIfUntilTooLate is like hintIfTooLate, for the moment of --until.
func hintIfUntilTooLate(err error) error {
	refusal, ok := errors.AsType[*archive.Refusal](err)
	if !ok || !errors.Is(err, archive.ErrTooLate) {
		return err
	}
	return &failure{
		code: exitError, text: err.Error(), cause: err,
		hint: fmt.Sprintf("use --until %d, the last archived revision, or wait until the backup has stored a later change", refusal.Before.To.Revision),
	}
}
