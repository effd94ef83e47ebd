package ctl

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/sdk"
)

func exportCommand(g *globals) *cobra.Command {
	var at, output string
	var options keysync.Options
	cmd := &cobra.Command{
		Use:   "export PREFIX",
		Short: "Write the keys under a prefix to a readable file",
		Long: `Write the keys under a prefix, at one revision, to standard output or a file. The output is text that
you can compare, edit and give to 'import'. It preserves every byte of the keys and values.

Leased keys are left out, and so are the keys under /muster/ unless PREFIX is inside it. The file of
--output is readable only by you, and appears only once it is complete. An export without keys
fails instead of replacing a file that has some.`,
		Example: `  muster ctl export /shop/ -o shop.keys
  diff <(muster ctl export /shop/ --at 1h) <(muster ctl export /shop/)`,
	}
	cmd.Flags().StringVar(&at, "at", "", "export the keys as they were at this `time` or revision: 14:05, 2026-03-01T14:05:00Z, 10m for ten minutes ago, or 1234")
	cmd.Flags().StringVarP(&output, "output", "o", "-", "`file` to write or replace, or - for standard output")
	cmd.Flags().BoolVar(&options.System, systemFlag, false, "include Muster's own keys under "+keysync.SystemPrefix)
	cmd.RunE = g.runPrinting(exportResult{}, func(ctx context.Context, v *invocation, args []string) error {
		switch {
		case len(args) != 1:
			return badArgs("export needs one argument, the key prefix; use '' for all keys")
		case output == "":
			return badArgs("--output is empty")
		case output == "-" && v.cmd.Flags().Changed("write-out") && g.format != "simple":
			return badArgs("-w sets the format of the summary, not of the export, so it needs --output")
		}
		if cmd.Flags().Changed("at") {
			m, err := parseMoment("--at", at)
			if err != nil {
				return err
			}
			if options.Revision, err = v.revisionAt(ctx, m); err != nil {
				return err
			}
		}
		c, err := v.keysync(ctx)
		if err != nil {
			return err
		}
		ctx, stop := v.interruptible(ctx)
		defer stop()
		var r exportResult
		export := func(w io.Writer) (err error) {
			if !terminal.Is(w) {
				var done func()
				options.Progress, done = v.keyProgress("Exported %d keys")
				defer done()
			}
			r.ExportResult, err = c.Export(ctx, w, args[0], options)
			return err
		}
		if output == "-" {
			err = export(v.out)
		} else {
			r.File, err = output, writePrivateFile(output, func(w io.Writer) error {
				if err := export(w); err != nil || r.Keys > 0 {
					return err
				}
				return refuseToEmpty(output, args[0], r.Skipped)
			})
		}
		if errors.Is(err, sdk.ErrCompacted) {
			err = &failure{code: exitError, text: err.Error(), cause: err, hint: "the export is incomplete; export the newest state, or a later revision"}
		}
		if err != nil {
			return interruption(ctx, v.explainRevision(ctx, err, options.Revision))
		}
		if output == "-" {
			return newText(v.err, false).print("simple", r)
		}
		return v.print(r)
	})
	return cmd
}

// refuseToEmpty returns an error unless an export without keys may replace the named file. It may
// if that loses nothing: the file is missing or empty, or is itself an export without keys.
func refuseToEmpty(name, prefix string, skipped []keysync.Skipped) error {
	const maxEmptyExport = 64 << 10
	info, err := os.Stat(name)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		return nil
	}
	if err == nil && info.Size() <= maxEmptyExport {
		data, _ := os.ReadFile(name) // a file that cannot be read is kept
		if old, err := keysync.Parse(bytes.NewReader(data)); err == nil && old.Len() == 0 {
			return nil
		}
	}
	var text strings.Builder
	fmt.Fprintf(&text, "there are no keys to export under %q, so %s was not replaced", prefix, name)
	for _, s := range skipped {
		fmt.Fprintf(&text, "; skipped %s (%s)", keysync.Keys(s.Count), s.Reason.Explain())
	}
	return &failure{
		code: exitError, text: text.String(),
		hint: "check the prefix and the cluster; to save an empty export, name a new file",
	}
}

// writePrivateFile replaces a file atomically with one that only its owner can read. It follows
// symbolic links.
func writePrivateFile(name string, write func(io.Writer) error) error {
	if info, err := os.Stat(name); err == nil {
		if !info.Mode().IsRegular() {
			return badArgs("%s is not a regular file: name a file, or omit --output to write to standard output", name)
		}
		if name, err = filepath.EvalSymlinks(name); err != nil {
			return err
		}
	}
	var writeErr error
	temp := filepath.Join(filepath.Dir(name), ".export-"+rand.Text())
	err := atomicfile.Write(name, atomicfile.Options{Temp: temp, Mode: 0o600}, func(w io.Writer) error {
		writeErr = write(w)
		return writeErr
	})
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("cannot write %s: %w", name, pathErr.Err) // without the temporary name
	}
	if writeErr != nil {
		return writeErr
	}
	return err
}
