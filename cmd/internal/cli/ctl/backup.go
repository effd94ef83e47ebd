package ctl

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/sdk"
)

// forBackup is the value of "token create --for" that stands for a client with the backup role.
const forBackup = "backup"

// BackupCommands returns the subcommands of "muster backup" that administer a cluster. They have
// ctl's global flags as their own.
func BackupCommands() []*cobra.Command {
	g, holder := &globals{}, &cobra.Command{}
	g.register(holder)
	commands := []*cobra.Command{backupRoleCommand(g), backupForgetCommand(g)}
	for _, cmd := range commands {
		cmd.Flags().AddFlagSet(g.flags)
		groupGlobals(cmd)
	}
	return commands
}

func backupRoleCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "create-role",
		Short: "Create the role for a backup process that logs in with a password or a certificate",
		Long: `Create the role muster-backup. It may read all keys and the cluster's log, which includes password
hashes, and may write only the keys under /muster/backup/. The command is safe to repeat.

A backup process that enrolls needs only 'muster ctl token create --for backup', which also creates
the role.`,
		Example: `  muster backup create-role --user root
  muster ctl user add backup --user root
  muster ctl user grant-role backup muster-backup --user root`,
		Args: noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			if err := createBackupRole(ctx, v); err != nil {
				return err
			}
			v.notef("Give it to the runner's user with\n  muster ctl user grant-role USER %s\n", source.Role)
			return nil
		}),
	}
}

func createBackupRole(ctx context.Context, v *invocation) error {
	conn, err := v.conn(ctx)
	if err != nil {
		return err
	}
	if err := source.CreateRole(ctx, conn); err != nil {
		return err
	}
	v.notef("Role %s may read all keys and the log, and write %s\n", source.Role, backupstatus.Prefix)
	return nil
}

// prepareBackupToken creates the backup role, and returns the command that uses the token.
func prepareBackupToken(ctx context.Context, v *invocation) (command string, err error) {
	// Change nothing in a cluster that would refuse to create the token.
	if _, err := callEnrollment(ctx, v, enrolladmin.TokenList, enroll.Empty{}); err != nil {
		return "", err
	}
	return "muster backup run --enroll-file FILE --to DIR|s3://BUCKET/PREFIX --recipient AGE-KEY", createBackupRole(ctx, v)
}

func backupForgetCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "forget ID|URL",
		Short: "Stop reporting a retired archive as late",
		Long: `Remove the cluster's record of an archive that is no longer written, so that it is not reported as
late or unverified. The archive itself is not touched. Stop its backup processes first.

While a backup process still writes the archive, the command only ends a report of lost history, or
of another cluster that wrote to the archive.

The argument is the archive's ID or its destination, as 'muster ctl doctor' shows them.`,
		Example: `  muster backup forget s3://backups/old-cluster
  muster backup forget /var/backups/muster`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return badArgs("backup forget needs one argument, the archive's ID or destination")
			}
			client, err := v.open(ctx)
			if err != nil {
				return err
			}
			records, err := client.Get(ctx, backupstatus.RecordPrefix, sdk.WithPrefix())
			if err != nil {
				return err
			}
			kv, err := findArchive(records.KVs, args[0])
			if err != nil {
				return err
			}
			id := strings.TrimPrefix(kv.Key, backupstatus.RecordPrefix)
			unlocked := sdk.CmpCreate(backupstatus.LockName(id)+"/", "=", 0).WithPrefix()
			resp, err := client.Txn(ctx, sdk.Txn{If: []sdk.Cmp{unlocked}, Then: []sdk.Op{sdk.OpDelete(kv.Key)}})
			if err != nil {
				return err
			}
			if !resp.Succeeded {
				if r, err := backupstatus.Decode(kv.Value); err == nil && (r.HasLoss(time.Now()) || r.IsShared(time.Now())) {
					return dismissLoss(ctx, v, client, kv, r)
				}
				return &failure{
					code: exitError, text: "a runner still writes the archive " + describeArchive(kv),
					hint: "stop its runners first; the lock of a runner that was killed expires within 15 seconds",
				}
			}
			_, err = fmt.Fprintf(v.out, "Archive %s forgotten; its objects were not deleted\n", describeArchive(kv))
			return err
		}),
	}
}

// dismissLoss removes the reports of lost history and of another cluster from the record r, which
// was read as kv.
func dismissLoss(ctx context.Context, v *invocation, client *sdk.Client, kv sdk.KV, r backupstatus.Record) error {
	what := "lost history"
	if !r.HasLoss(time.Now()) {
		what = "other writer"
	}
	r.Loss, r.Sharing = "", ""
	resp, err := client.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)},
		Then: []sdk.Op{sdk.OpPut(kv.Key, backupstatus.Encode(r))},
	})
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		return &failure{code: exitError, text: "the archive's record has just changed", hint: "check 'muster ctl doctor', and try again"}
	}
	_, err = fmt.Fprintf(v.out, "The %s of archive %s is no longer reported; its runner continues\n", what, describeArchive(kv))
	return err
}

// findArchive returns the one status record that has the given ID or destination.
func findArchive(records []sdk.KV, name string) (sdk.KV, error) {
	path, _ := filepath.Abs(name) // runners record a directory by its absolute path
	var matches []sdk.KV
	for _, kv := range records {
		if kv.Key == backupstatus.Key(name) {
			return kv, nil
		}
		r, err := backupstatus.Decode(kv.Value)
		if err == nil && (r.Destination == path || r.Location() == name || strings.TrimRight(r.Destination, "/") == strings.TrimRight(name, "/")) {
			matches = append(matches, kv)
		}
	}
	switch {
	case len(matches) == 1:
		return matches[0], nil
	case len(matches) > 1:
		return sdk.KV{}, &failure{code: exitError, text: "several archives have that destination", hint: "give one of the IDs: " + describeArchives(matches)}
	case len(records) == 0:
		return sdk.KV{}, &failure{code: exitError, text: "the cluster has no record of any archive"}
	}
	return sdk.KV{}, &failure{code: exitError, text: "the cluster has no record of that archive", hint: "it knows " + describeArchives(records)}
}

func describeArchives(records []sdk.KV) string {
	texts := make([]string, len(records))
	for i, kv := range records {
		texts[i] = describeArchive(kv)
	}
	return strings.Join(texts, ", ")
}

// describeArchive returns an archive's ID, with its destination and host if the record is readable.
func describeArchive(kv sdk.KV) string {
	text := strings.TrimPrefix(kv.Key, backupstatus.RecordPrefix)
	if r, err := backupstatus.Decode(kv.Value); err == nil {
		text += fmt.Sprintf(" (%s, written by %s)", r.Location(), r.Host)
	}
	return termescape.Text(text)
}
