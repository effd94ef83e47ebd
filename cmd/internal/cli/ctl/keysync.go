package ctl

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/sdk"
)

// syncFlags holds the flags that undo, import and apply share.
type syncFlags struct {
	yes, system bool
	checkOnly   bool
	limit       int
	previewed   int64
	// local and global hold the flags on the command line, for the commands that are suggested.
	local, global []typedFlag
}

type typedFlag struct{ name, words string }

const (
	systemFlag    = "include-system"
	previewedFlag = "previewed"
	digestFlag    = "digest"
	literalFlag   = "literal"

	slashRemedy = "end each folder in a slash, or add --literal if this is intended"
)

func addLiteralFlag(f *pflag.FlagSet, literal *bool) {
	f.BoolVar(literal, literalFlag, false,
		"accept a name that seems to lack its slash, such as the prefix /app beside /apple")
}

func (o *syncFlags) register(cmd *cobra.Command) {
	o.registerYes(cmd)
	f := cmd.Flags()
	f.BoolVar(&o.system, systemFlag, false, "include Muster's own keys under "+keysync.SystemPrefix)
	f.Int64Var(&o.previewed, previewedFlag, 0, "leave alone the keys that changed after this `revision` of a preview")
	f.IntVar(&o.limit, "limit", 20, "list at most this many changes, or all if it is 0; -w json lists all unless this flag is given")
}

func (o *syncFlags) registerYes(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "apply the changes instead of only showing them")
	cmd.PreRun = o.record
}

func (o *syncFlags) registerCheck(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&o.checkOnly, "check", false, "change nothing, and exit with 10 if there is a difference")
}

// errDrift is the result of --check for a difference, which the output has described.
var errDrift error = reported{errors.New("the cluster differs from the file"), exitDrift}

// record is a PreRun function. It records the flags before variables set any, because the variables
// apply again anyway.
func (o *syncFlags) record(cmd *cobra.Command, _ []string) {
	o.local, o.global = typedFlags(cmd.LocalFlags()), typedFlags(cmd.InheritedFlags())
}

// typedFlags returns the flags that are set, as shell words. It leaves out secrets and the flags
// that only affect the output.
func typedFlags(flags *pflag.FlagSet) (typed []typedFlag) {
	omitted := []string{"password", "auth-jwt-token", "write-out", "limit", "yes", "check", previewedFlag, digestFlag}
	flags.VisitAll(func(f *pflag.Flag) {
		if !f.Changed || slices.Contains(omitted, f.Name) {
			return
		}
		values := []string{f.Value.String()}
		switch {
		case f.Value.Type() == "stringSlice":
			values[0] = values[0][1 : len(values[0])-1] // remove the brackets
		case f.Value.Type() == "stringArray":
			values, _ = flags.GetStringArray(f.Name)
		case f.Name == "user" && !flags.Changed("password"):
			values[0], _, _ = strings.Cut(values[0], ":")
		}
		for _, value := range values {
			words := "--" + f.Name
			switch {
			case f.NoOptDefVal == "":
				words += " " + termescape.ShellWord(value)
			case value != f.NoOptDefVal:
				words += "=" + termescape.ShellWord(value)
			}
			typed = append(typed, typedFlag{f.Name, words})
		}
	})
	return typed
}

// commandLine returns a command that connects as the running one does.
func (o *syncFlags) commandLine(v *invocation, name, argument string, flags []typedFlag, yes bool) string {
	var words []string
	for _, f := range slices.Concat(flags, o.global) {
		words = append(words, f.words)
	}
	if yes {
		words = append(words, "--yes")
	}
	args := termescape.WithFlags(termescape.ShellArgs(argument), words...)
	return v.cmd.Parent().CommandPath() + " " + name + " " + args
}

func revisionFlag(name string, rev int64) typedFlag {
	return typedFlag{name, "--" + name + " " + strconv.FormatInt(rev, 10)}
}

// runSync is runPrinting for undo and import. With -w json, it prints an object even if fn fails
// before it has a plan to print.
func (g *globals) runSync(fn func(context.Context, *invocation, []string) error) func(*cobra.Command, []string) error {
	return g.runPrinting(syncResult{}, func(ctx context.Context, v *invocation, args []string) error {
		err := fn(ctx, v, args)
		if err != nil && !v.printed && g.format == "json" {
			return errors.Join(v.print(syncFailure{syncResult{Error: message(err)}}), err)
		}
		return err
	})
}

func (o *syncFlags) check() error {
	if o.checkOnly && o.yes {
		return badArgs("--check changes nothing, so it cannot be used with --yes")
	}
	if o.limit < 0 {
		return badArgs("--limit must not be negative")
	}
	return nil
}

// keysync connects to the cluster.
func (v *invocation) keysync(ctx context.Context) (keysync.Cluster, error) {
	conn, err := v.conn(ctx)
	return keysync.Cluster{Conn: conn, Timeout: v.g.commandTimeout, Patience: saturate.Mul(6, v.g.commandTimeout)}, err
}

// keyProgress returns a function that reports a number of keys in the given format, and a function
// that clears the report.
func (v *invocation) keyProgress(format string) (report func(keys int), done func()) {
	p := terminal.NewProgress(v.err, terminal.Is(v.err), 2*time.Second)
	return func(keys int) {
		if p.Due() {
			p.Show(format, keys)
		}
	}, p.Clear
}

// valueDiff returns the function that describes a changed value. Output that is not a terminal is
// probably a log, so it quotes values only for a preview, whose purpose is to show them.
func (v *invocation) valueDiff(isPreview bool) valuediff.Func {
	switch {
	case v.results.terminal:
		return valuediff.Of
	case isPreview:
		return valuediff.ChangedLines
	}
	return valuediff.Places
}

// A syncJob is an undo or an import.
type syncJob struct {
	// argument and flags select the same wanted state when the command is repeated.
	argument string
	flags    []typedFlag
	plan     func(keysync.Options) (*keysync.Plan, error)
	// For an import, digest identifies the file's keys, and folderRemedy says how to add a slash to
	// its prefix.
	digest, folderRemedy string
}

// sync makes a plan and prints it, and applies it if --yes is given. The caller sets r.Source.
func (o *syncFlags) sync(ctx context.Context, v *invocation, c keysync.Cluster, r syncResult, job syncJob) error {
	if v.cmd.Flags().Changed(previewedFlag) && o.previewed < 1 {
		return badArgs("--previewed needs the revision that the preview printed")
	}
	report, done := v.keyProgress("Compared %d keys")
	plan, err := job.plan(keysync.Options{System: o.system, Previewed: o.previewed, Progress: report})
	done()
	if errors.Is(err, keysync.ErrStalePreview) {
		hint := "nothing was changed; for a new preview, run: " +
			o.commandLine(v, v.cmd.Name(), job.argument, job.flags, false)
		return &failure{code: exitError, text: err.Error(), hint: hint, cause: err}
	} else if err != nil {
		return err
	}

	confirming := append(slices.Clip(job.flags), revisionFlag(previewedFlag, cmp.Or(o.previewed, plan.Revision)))
	if job.digest != "" {
		confirming = append(confirming, typedFlag{digestFlag, "--" + digestFlag + " " + job.digest})
	}
	r.Command = o.commandLine(v, v.cmd.Name(), job.argument, confirming, true)
	limit := o.limit
	if v.g.format == "json" && !v.cmd.Flags().Changed("limit") {
		limit = 0
	}
	r.Preview = plan.Preview(limit, v.valueDiff(!o.yes && !o.checkOnly))
	if plan.Refusal != nil {
		r.Error = plan.Refusal.Error()
	}
	// A scheduled check may lack the permission or the space to repair what it finds.
	if o.checkOnly && len(plan.Changes) > 0 && !errors.Is(plan.Refusal, sdk.ErrInvalid) {
		return cmp.Or(v.print(r), errDrift)
	}
	if plan.Refusal != nil || len(plan.Changes) == 0 {
		r.Command = ""
		return errors.Join(v.print(r), job.refusalFailure(plan.Refusal))
	}
	if !o.yes {
		return v.print(r)
	}
	again := r.Command
	r.Command = ""
	if v.g.format == "simple" {
		if err := v.print(r); err != nil {
			return err
		}
	}

	ctx, stop := v.interruptible(ctx)
	defer stop()
	report, done = v.keyProgress(fmt.Sprintf("Applied %%d of %d changes", len(plan.Changes)))
	result, err := c.Apply(ctx, plan, report)
	done()
	r.Result, r.Overtaken = &result, plan.Overtaken
	var saveErr error
	if plan.NeedsSaving(result) {
		if r.SavedFile, saveErr = saveRemaining(plan); saveErr == nil {
			r.Import = o.importCommand(v, r.SavedFile)
		}
	}
	if result.Before != 0 {
		r.Reverse, r.ReverseWarning = o.reverseCommand(ctx, v, c, plan, result)
	}
	if err != nil {
		r.Command, r.Error = again, message(err)
	}
	if conflict, ok := errors.AsType[*keysync.ConflictError](err); ok {
		r.Conflict = keysync.Display(conflict.Key)
		err = &failure{
			code: exitError, text: err.Error(), cause: err,
			hint: "that change was kept, and the command that applies the rest keeps it too",
		}
	}
	return errors.Join(v.print(r), interruption(ctx, err), saveErr)
}

// saveRemaining writes the rest of a plan to a new private file, and returns its name. It uses the
// current directory if the temporary one fails, which a container may lack.
func saveRemaining(plan *keysync.Plan) (name string, err error) {
	for _, dir := range []string{os.TempDir(), "."} {
		name = filepath.Join(dir, "muster-undo-"+rand.Text()[:10]+".keys")
		if err = writePrivateFile(name, plan.ExportRemaining); err == nil {
			return name, nil
		}
	}
	return "", fmt.Errorf("the remaining keys are not saved (%w); "+
		"repeat the command or run 'export --at' now, because they may be compacted soon", err)
}

// importCommand returns the command that previews the import of a file from saveRemaining.
func (o *syncFlags) importCommand(v *invocation, file string) string {
	var flags []typedFlag
	if o.system {
		flags = append(flags, typedFlag{systemFlag, "--" + systemFlag})
	}
	return o.commandLine(v, "import", file, flags, false)
}

// reverseCommand returns the command that reverses a result. If it might revert other clients'
// writes too, it lacks --yes, and the warning says why.
func (o *syncFlags) reverseCommand(
	ctx context.Context, v *invocation, c keysync.Cluster, plan *keysync.Plan, result keysync.Result,
) (command, warning string) {
	report, done := v.keyProgress("Checked %d keys for other clients' writes")
	exact, err := c.ReversesExactly(ctx, plan, result, keysync.Options{System: o.system, Progress: report})
	done()
	switch {
	case result.Last == 0:
		warning = "the revision of the last write is unknown, so the reverse also reverts later writes under the prefix"
	case err != nil:
		warning = "other clients wrote between the transactions, and the reverse also reverts any of their writes under the prefix"
	case !exact:
		warning = "other clients wrote under the prefix between the transactions, and the reverse also reverts their writes"
	}
	flags := []typedFlag{revisionFlag("to", result.Before)}
	if result.Last != 0 {
		flags = append(flags, revisionFlag("until", result.Last))
	}
	if o.system {
		flags = append(flags, typedFlag{systemFlag, "--" + systemFlag})
	}
	if slices.ContainsFunc(plan.Warnings, func(w keysync.Warning) bool { return w.Kind == keysync.Siblings }) {
		flags = append(flags, typedFlag{literalFlag, "--" + literalFlag})
	}
	return o.commandLine(v, "undo", plan.Folder(), flags, exact), warning
}

const permissionRemedy = "grant the permission through a role, or use another --user"

// refusalFailure reports that a plan was refused before its first write. It returns nil for nil.
func (job syncJob) refusalFailure(err error) error {
	if err == nil {
		return nil
	}
	code, hint := exitError, "nothing was changed"
	switch {
	case errors.Is(err, keysync.ErrPruneEmpty):
		hint += "; check that the export named the right prefix, or add --force to delete the keys"
	case errors.Is(err, keysync.ErrPruneSiblings):
		hint += "; " + job.folderRemedy + " to prune only that folder, or add --force to delete those keys too"
	case errors.Is(err, keysync.ErrSlashMissing):
		code, hint = exitArgs, hint+"; "+slashRemedy+"; to restore one key, use 'get --at' and 'put'"
	case errors.Is(err, sdk.ErrPermissionDenied):
		hint += "; " + permissionRemedy
	case errors.Is(err, sdk.ErrNoSpace):
		hint += "; first save the old keys with 'export --at', because they may be compacted soon; " +
			"then raise --quota-backend-bytes or free space with 'compaction'"
	}
	return &failure{code: code, text: err.Error(), hint: hint, cause: err}
}
