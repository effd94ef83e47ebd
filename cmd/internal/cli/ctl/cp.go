package ctl

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/sdk"
)

// copyHelp is the part of the help that cp and mv share.
const copyHelp = `

If DESTINATION ends in a slash, a single key keeps its name in that folder. With --prefix, SOURCE is
replaced by DESTINATION at the start of each key. End both in a slash to select folders.

A key that exists with another value is replaced only with --overwrite. Leased or locked keys,
Muster's own keys, queues, topics and overlapping prefixes are refused. All keys are checked before
any is written.

`

func cpCommand(g *globals) *cobra.Command {
	return withCopy(g, keysync.Copy{}, &cobra.Command{
		Use:   "cp SOURCE DESTINATION",
		Short: "Copy a key, or the keys under a prefix",
		Long: "Copy a key, or the keys under a prefix as they are at one revision." + copyHelp +
			`A copy is atomic if it fits in one transaction: by default, 128 keys and 1.5 MiB. If a larger one
stops, repeat the command to finish it.`,
		Example: `  muster ctl cp /shop/limit /shop/limit.old
  muster ctl cp /shop/limit /staging/               # to /staging/limit
  muster ctl cp --prefix /shop/ /staging/shop/ --overwrite`,
	})
}

func mvCommand(g *globals) *cobra.Command {
	return withCopy(g, keysync.Copy{Move: true}, &cobra.Command{
		Use:   "mv SOURCE DESTINATION",
		Short: "Move or rename a key, or the keys under a prefix",
		Long: "Move a key, or the keys under a prefix." + copyHelp +
			`A move is atomic if it fits in one transaction: by default, 64 keys and 1.5 MiB. A key is deleted
only if its copy exists and neither has changed, so a move that stops loses nothing. Repeat the
command to finish it. The command fails if other clients have added keys to the source meanwhile.`,
		Example: `  muster ctl mv /shop/limt /shop/limit
  muster ctl mv /shop/limit /archive/               # to /archive/limit
  muster ctl mv --prefix /shop/ /store/`,
	})
}

// withCopy gives cmd the flags and the action of cp or, if o.Move is set, of mv.
func withCopy(g *globals, o keysync.Copy, cmd *cobra.Command) *cobra.Command {
	f := cmd.Flags()
	f.BoolVar(&o.Prefix, "prefix", false, "select all keys with the prefix SOURCE")
	f.BoolVar(&o.Overwrite, "overwrite", false, "replace keys that exist with another value")
	addLiteralFlag(f, &o.Literal)

	cmd.RunE = g.runPrinting(copyResult{}, func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != 2 {
			return badArgs("%s needs two arguments: the source and the destination", cmd.Name())
		}
		o.From, o.To = args[0], args[1]

		r, err := v.copyKeys(ctx, o)
		if err != nil {
			r.Error = message(err)
		}
		return errors.Join(v.print(r), r.failure(err))
	})
	return cmd
}

// copyKeys runs a copy or a move. A signal stops it after the current transaction.
func (v *invocation) copyKeys(ctx context.Context, o keysync.Copy) (r copyResult, err error) {
	r.move, r.prefix = o.Move, o.Prefix
	r.From, r.To, r.Warnings = keysync.Display(o.From), keysync.Display(o.To), []keysync.Warning{}
	if err := o.Validate(); err != nil {
		return r, err
	}
	c, err := v.keysync(ctx)
	if err != nil {
		return r, err
	}

	ctx, stop := v.interruptible(ctx)
	defer stop()
	checked, clearChecked := v.keyProgress("Checked %d keys")
	written, clearWritten := v.keyProgress(r.verb() + " %d keys")
	defer clearChecked()
	defer clearWritten()
	o.Checked = checked
	o.Written = func(keys int) {
		clearChecked()
		written(keys)
	}
	r.CopyResult, err = c.Copy(ctx, o)
	return r, interruption(ctx, err)
}

// failure adds the remedy to the error of a copy or a move. It returns nil for nil.
func (r copyResult) failure(err error) error {
	_, conflict := errors.AsType[*keysync.ConflictError](err)
	code, hint := exitError, "nothing was changed"
	switch {
	case errors.Is(err, keysync.ErrLeftBehind):
		hint = "stop the clients that write there, and repeat the command"
	case conflict:
		hint = "that change was kept; repeat the command to continue"
	case errors.Is(err, sdk.ErrCompacted):
		hint = "repeat the command to continue"
	case r.Keys > 0: // the error came after the checks
		return err
	case errors.Is(err, sdk.ErrInvalid):
		code = exitArgs
	case errors.Is(err, keysync.ErrSlashMissing):
		code, hint = exitArgs, hint+"; "+slashRemedy
	case errors.Is(err, keysync.ErrExists):
		hint += "; add --overwrite to replace existing keys"
	case errors.Is(err, sdk.ErrPermissionDenied):
		hint += "; " + permissionRemedy
	case errors.Is(err, keysync.ErrNoSource), errors.Is(err, keysync.ErrProtected),
		errors.Is(err, keysync.ErrValueTooLarge), errors.Is(err, sdk.ErrQuotaExceeded), errors.Is(err, sdk.ErrNoSpace):
	default:
		return err
	}
	return &failure{code: code, text: err.Error(), hint: hint, cause: err}
}
