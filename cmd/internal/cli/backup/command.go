// Package backup implements `muster backup`, which writes a cluster's log to an archive and reads
// the archive back.
package backup

import "github.com/spf13/cobra"

// Command returns the `muster backup` command group.
func Command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Back up a cluster continuously, and restore it to any moment",
		Long: `Back up a cluster continuously to a directory or an S3 bucket, and restore it to any moment.

'run' writes the archive. 'status', 'verify', 'restore' and 'log' read it, and need no cluster.
To take back a change in a running cluster, use 'muster ctl undo'.`,
	}
	cmd.AddCommand(runCommand(), statusCommand(), verifyCommand(), restoreCommand(), logCommand())
	return cmd
}
