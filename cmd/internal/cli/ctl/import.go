package ctl

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/termescape"
)

type importFlags struct {
	syncFlags
	prefix, sourcePrefix string
	digest               string
	prune, force         bool
}

func importCommand(g *globals) *cobra.Command {
	var o importFlags
	cmd := &cobra.Command{
		Use:   "import FILE",
		Short: "Write the keys of an export, or of 'consul kv export'",
		Long: `Write the keys of a file from 'export' or 'consul kv export'. If FILE is -, read standard input.

The command shows what would change; --yes applies it. The command that the preview prints leaves
alone the keys that changed since, and fails if the file has changed. The whole file is checked
before anything is written. Unless the output is a terminal, --yes and --check print no values.

Other keys are kept unless --prune is given, and leased keys are never touched. As with
'undo', a large import is not atomic, stops at a concurrent change, and is safe to repeat. Queues,
topics and the other records of running programs only get what they lack, even with --prune.

Without --force, --prune is refused if an empty file would delete keys, or if the file has keys under
PREFIX/ and keys beside that folder would be deleted, as /shop would delete /shopping/. It
is also refused if --prefix drops or doubles the slash after a folder's name, and keys would be deleted.`,
		Example: `  muster ctl import shop.keys
  muster ctl import shop.keys --prefix /staging/shop/ --prune --yes
  consul kv export | muster ctl import - --yes`,
	}
	o.register(cmd)
	o.registerCheck(cmd)
	cmd.Flags().StringVar(&o.prefix, "prefix", "", "write the keys under this prefix instead of the file's own")
	cmd.Flags().StringVar(&o.sourcePrefix, "source-prefix", "", "the `prefix` that was exported, which Consul's files do not record")
	cmd.Flags().BoolVar(&o.prune, "prune", false, "also delete the keys under the prefix that the file lacks")
	cmd.Flags().BoolVar(&o.force, "force", false, "prune even with an empty file, or beside the file's folder")
	cmd.Flags().StringVar(&o.digest, digestFlag, "", "fail unless the file still has this `digest` from a preview")
	cmd.RunE = g.runSync(func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return badArgs("import needs one argument: the file, or - for standard input")
		}
		if err := o.check(); err != nil {
			return err
		}
		r := syncResult{Source: args[0]}
		if args[0] == "-" {
			r.Source = "standard input"
		}
		file, err := parseInput(v, args[0], keysync.Parse)
		if err != nil {
			return &failure{code: exitInput, text: fmt.Sprintf("%s: %v", r.Source, err), hint: "nothing was changed", cause: err}
		}
		job := syncJob{argument: args[0], flags: o.local, digest: file.Digest(), folderRemedy: o.folderRemedy(file)}
		if err := o.place(v, file); err != nil {
			return err
		}
		c, err := v.keysync(ctx)
		if err != nil {
			return err
		}
		job.plan = func(options keysync.Options) (*keysync.Plan, error) {
			if v.cmd.Flags().Changed(digestFlag) && o.digest != job.digest {
				return nil, fmt.Errorf("%w: the file has changed", keysync.ErrStalePreview)
			}
			options.Force = o.force
			return c.PlanImport(ctx, file, o.prune, options)
		}
		return o.sync(ctx, v, c, r, job)
	})
	return cmd
}

// folderRemedy says how to end the prefix in a slash. Adding one only to --prefix would rename the
// keys, unless the exported prefix has one. The file must not have been placed yet.
func (o *importFlags) folderRemedy(file *keysync.File) string {
	exported := cmp.Or(o.sourcePrefix, file.Prefix)
	var steps []string
	switch folder := exported + "/"; {
	case isFolderPrefix(exported):
	case strings.HasPrefix(file.Folder(), folder):
		steps = append(steps, "use --source-prefix "+termescape.ShellWord(folder))
	default:
		steps = append(steps, "export "+termescape.ShellWord(folder)+" instead")
	}
	if !isFolderPrefix(o.prefix) {
		steps = append(steps, "use --prefix "+termescape.ShellWord(o.prefix+"/"))
	}
	return strings.Join(steps, " and ")
}

func isFolderPrefix(p string) bool { return p == "" || strings.HasSuffix(p, "/") }

// place applies --source-prefix and --prefix to the file.
func (o *importFlags) place(v *invocation, file *keysync.File) error {
	given := v.cmd.Flags().Changed
	switch {
	case given("source-prefix") && !file.Consul && !strings.HasPrefix(o.sourcePrefix, file.Prefix):
		return badArgs("--source-prefix must be inside %s, which is the prefix of the file", keysync.Display(file.Prefix))
	case given("source-prefix"):
		if err := file.Restrict(o.sourcePrefix); err != nil {
			return &failure{code: exitInput, text: err.Error(), hint: "nothing was changed", cause: err}
		}
	case file.Consul && o.prune && o.prefix == "":
		// An export of one folder would otherwise delete all other folders.
		return badArgs("Consul's file does not say which prefix was exported, so --prune needs --source-prefix PREFIX, or --source-prefix '' for all keys")
	}
	if !given("prefix") {
		return nil
	}
	if isFolderPrefix(file.Prefix) && !isFolderPrefix(o.prefix) {
		v.notef("Warning: --prefix does not end in a slash, so a key named %s becomes %s.\n", file.Prefix+"x", o.prefix+"x")
	}
	return wrapFailure(exitInput, "", file.Move(o.prefix))
}
