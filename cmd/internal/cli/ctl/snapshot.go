package ctl

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/sdk"
)

func snapshotCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "snapshot",
		Short: "Save, inspect and restore snapshots",
		Example: `  muster ctl --endpoints a:2379 snapshot save backup.db
  muster ctl snapshot status backup.db -w table
  muster ctl snapshot restore backup.db --data-dir new`,
	}
	cmd.AddCommand(snapshotSaveCommand(g), snapshotStatusCommand(g), snapshotRestoreCommand(g))
	return cmd
}

func snapshotSaveCommand(g *globals) *cobra.Command {
	var withoutQuorum bool
	cmd := &cobra.Command{
		Use:   "save <filename>",
		Short: "Save a snapshot of one member to a file",
		Long: `Save a snapshot of one member to a file that muster, etcd and etcdutl can restore. The file gets its
final name only after it is complete, verified and synced to disk. If --command-timeout is given, it
limits the whole transfer.

A quorum must confirm that the member, which may be a learner, has every acknowledged write.
Otherwise the command fails, and leaves an existing file as it is. --without-quorum saves whatever
data the member has, as the command always does under the name etcdctl.

With authentication enabled, the user needs the root role or the role muster-backup, which
'muster backup create-role' creates.

With a profile and no --endpoints, the command chooses the reachable member with the newest data.
With -w json, it prints the file's name, the member's endpoint and its version as JSON.`,
		Example: `  muster ctl --endpoints a:2379 snapshot save backup-$(date +%Y%m%d-%H%M%S).db`,
		RunE: g.runWithArgs(1, "snapshot save expects one argument <filename>", func(ctx context.Context, v *invocation, args []string) error {
			client, endpoints, err := v.routes(ctx)
			if err != nil {
				return err
			}
			if len(endpoints) != 1 && !g.profileEndpoints {
				return &failure{
					code: exitInterrupted, text: fmt.Sprintf("snapshot must be requested to one selected node, not multiple %v", endpoints),
					hint: "specify exactly one member with --endpoints",
				}
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()

			needsQuorum := !withoutQuorum && v.cmd.Root().Name() != "etcdctl"
			endpoint, version := endpoints[0], ""
			var choiceErr error
			err = v.untilConfirmed(ctx, func() (err error) {
				if len(endpoints) > 1 {
					if endpoint, choiceErr = v.mostAdvancedEndpoint(ctx, client, endpoints); choiceErr != nil {
						return choiceErr
					}
				}
				version, err = v.fetchSnapshot(ctx, client, endpoint, args[0], needsQuorum)
				return err
			})
			if cause := context.Cause(ctx); err != nil && errors.As(cause, new(signaled)) {
				return cause
			}
			if choiceErr != nil {
				return choiceErr
			}
			if errors.Is(err, sdk.ErrPermissionDenied) {
				return &failure{code: exitInterrupted, cause: err, text: message(err), hint: adviceBackupRole}
			}
			if withoutQuorum && v.cfg.Username != "" && v.withoutQuorum(ctx, err) != nil {
				return &failure{code: exitInterrupted, cause: err, text: message(err), hint: adviceRescueLogin}
			}
			if err != nil {
				return wrapFailure(exitInterrupted, "", err)
			}
			text := fmt.Sprintf("Snapshot saved at %s\n", args[0])
			if version != "" {
				text += fmt.Sprintf("Server version %s\n", version)
			}
			saved := map[string]string{"file": args[0], "endpoint": endpoint, "server_version": version}
			return v.printText(text, saved)
		}),
	}
	cmd.Flags().BoolVar(&withoutQuorum, "without-quorum", false,
		"save the member's data even if no quorum confirms it, to rescue it; it may lack recent writes")
	return cmd
}

const adviceRescueLogin = "a login with a password needs a quorum; use a client certificate instead, " +
	"or stop the member and copy its data directory and any --wal-dir"

const adviceBackupRole = "a snapshot requires the root role, or the role " + auth.BackupRole + " with permission to read every key; " +
	"as root, run 'muster backup create-role' and 'muster ctl user grant-role USER " + auth.BackupRole + "', " +
	"or enroll with a token from 'muster ctl token create --for backup'"

// mostAdvancedEndpoint returns the endpoint of the reachable member with the highest applied index.
// Among equals it prefers one that has a leader.
func (v *invocation) mostAdvancedEndpoint(ctx context.Context, client *sdk.Client, endpoints []string) (string, error) {
	statuses, errs := make([]*pb.StatusResponse, len(endpoints)), make([]error, len(endpoints))
	inParallel(endpoints, func(i int, e string) { statuses[i], errs[i] = v.status(ctx, client, e) })
	best := 0
	for i := range endpoints {
		if errs[i] == nil && (errs[best] != nil || isAhead(statuses[i], statuses[best])) {
			best = i
		}
	}
	if own := v.g.profile.ClusterID(); errs[best] == nil && statuses[best].GetLeader() == 0 && own != 0 && own != statuses[best].GetHeader().GetClusterId() {
		return "", &failure{
			code: exitInterrupted, text: "the member at " + endpoints[best] + " has no leader, and belongs to another cluster than the profile",
			hint: "start the members of the profile's cluster, or name this member with --endpoints to save its data anyway",
		}
	}
	other := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, errOtherMember) || errors.Is(err, sdk.ErrOtherCluster) })
	if other >= 0 && statuses[best].GetLeader() == 0 {
		return "", &failure{
			code: exitInterrupted, hint: adviceLeftover,
			text: "the profile's cluster has no leader, and another cluster answers at " + endpoints[other],
		}
	}
	return endpoints[best], errs[best]
}

func isAhead(a, b *pb.StatusResponse) bool {
	if a.GetRaftAppliedIndex() == b.GetRaftAppliedIndex() {
		return a.GetLeader() != 0 && b.GetLeader() == 0
	}
	return a.GetRaftAppliedIndex() > b.GetRaftAppliedIndex()
}

// fetchSnapshot saves a snapshot of the member at endpoint, and returns that member's version.
func (v *invocation) fetchSnapshot(
	ctx context.Context, client *sdk.Client, endpoint, name string, needsQuorum bool,
) (version string, err error) {
	conn, err := client.ConnTo(endpoint)
	if err != nil {
		return "", err
	}
	var confirmed int64
	if needsQuorum {
		if confirmed, err = v.confirmedRevision(ctx, client, endpoint); err != nil {
			return "", err
		}
		ctx = requireLeader(ctx)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if v.g.flags.Changed("command-timeout") {
		ctx, cancel = context.WithTimeout(ctx, v.g.commandTimeout)
		defer cancel()
	}
	progress := terminal.NewProgress(v.err, terminal.Is(v.err), snapshotReportInterval)
	defer progress.Clear()
	stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
	if err == nil {
		version, err = saveSnapshot(vfs.OS(), name, confirmed, trackSnapshot(progress, name, stream.Recv))
	}
	if needsQuorum && errors.Is(err, sdk.ErrNoLeader) {
		err = unconfirmedError{err}
	}
	return version, err
}

// snapshotReportInterval is the time between progress reports, except on a terminal.
const snapshotReportInterval = 10 * time.Second

// trackSnapshot wraps recv so that it counts the bytes received and reports progress.
func trackSnapshot(progress *terminal.Progress, name string, recv func() (*pb.SnapshotResponse, error)) func() (*pb.SnapshotResponse, error) {
	var received int64
	return func() (*pb.SnapshotResponse, error) {
		resp, err := recv()
		received += int64(len(resp.GetBlob()))
		if err == nil && progress.Due() {
			progress.Show("Saving %s: %s of %s", name, phrase.Bytes(received), phrase.Bytes(received+int64(resp.GetRemainingBytes())))
		}
		return resp, err
	}
}

// saveSnapshot writes the snapshot to a temporary file. It renames that to name once it is verified, and
// has reached the confirmed revision.
func saveSnapshot(
	fs vfs.FS, name string, confirmed int64, recv func() (*pb.SnapshotResponse, error),
) (version string, err error) {
	var recvErr error
	opts := atomicfile.Options{FS: fs, Temp: name + ".part"}
	opts.BeforeRename = func() error { return checkRevision(fs, opts.Temp, confirmed) }
	err = atomicfile.Write(name, opts, func(w io.Writer) error {
		version, recvErr = receiveSnapshot(recv, w)
		return recvErr
	})
	if err != nil && recvErr == nil {
		err = fmt.Errorf("could not save the snapshot: %w", err)
	}
	return version, err
}

// receiveSnapshot copies a snapshot and checks it against the hash in its last message.
func receiveSnapshot(recv func() (*pb.SnapshotResponse, error), w io.Writer) (version string, err error) {
	hash := sha256.New()
	var last []byte
	for {
		resp, err := recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return version, err
		}
		version = resp.GetVersion()
		_, _ = hash.Write(last) // hash every message except the last, which holds the checksum
		last = resp.GetBlob()
		if _, err := w.Write(last); err != nil {
			return version, fmt.Errorf("could not write snapshot: %w", err)
		}
	}
	if sum := hash.Sum(nil); string(sum) != string(last) {
		return version, fmt.Errorf("snapshot is damaged or truncated: the received data has SHA-256 %x, but the server reported %x", sum, last)
	}
	return version, nil
}

func snapshotStatusCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "status <filename>",
		Short: "Describe a snapshot file",
		Long: `Verify a snapshot file and show its hash, revision, number of keys, size and storage version. A file
copied from a data directory has no checksum and cannot be verified; a note on stderr reports this.`,
		Example: `  muster ctl snapshot status backup.db -w table`,
		RunE: g.runForResult(snapshotStatus{}, func(_ context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("snapshot status requires exactly one argument")
			}
			st, err := snapshot.ReadStatus(vfs.OS(), args[0])
			if err != nil {
				return nil, err
			}
			if !st.Verified {
				fmt.Fprintf(v.err, "Note: %s has no checksum, so its integrity was not verified\n", args[0])
			}
			return snapshotStatus{st}, nil
		}),
	}
}

type snapshotStatus struct{ snapshot.Status }

func (r snapshotStatus) simple(t *text) { t.rows(r) }
func (r snapshotStatus) fields(t *text) {
	t.printf("\"Hash\" : %d\n\"Revision\" : %d\n\"Keys\" : %d\n\"Size\" : %d\n\"Version\" : %s\n", r.Hash, r.Revision, r.TotalKey, r.TotalSize, r.Version)
}

func (r snapshotStatus) table() (header []string, rows [][]string) {
	return []string{"hash", "revision", "total keys", "total size", "version"}, [][]string{{
		fmt.Sprintf("%x", r.Hash), fmt.Sprint(r.Revision), fmt.Sprint(r.TotalKey), phrase.Bytes(r.TotalSize), r.Version,
	}}
}
