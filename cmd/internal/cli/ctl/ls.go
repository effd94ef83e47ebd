package ctl

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/sdk"
)

func lsCommand(g *globals) *cobra.Command {
	var asPrefix, keysOnly bool
	cmd := &cobra.Command{
		Use:   "ls [FOLDER]",
		Short: "List the keys and folders in a folder",
		Long: `List one level of keys. A folder is a prefix that ends with a slash. It is shown with the number of
keys at any depth below it. A key is shown with the size of its value, and the time of its last
change if the member knows it.

The final slash of FOLDER is optional. Without it, a key of that name is listed too. Without FOLDER,
ls lists the top level, where all keys that begin with a slash are in the folder /.

The list and the counts include only the keys that you may read. For etcd's v2 command ls, put
--api 2 first.`,
		Example: `  muster ctl ls
  muster ctl ls /app

  # the names that begin with worker-
  muster ctl ls jobs/worker- --prefix

  # one name a line, for a script
  muster ctl ls /app/ --keys-only`,
		RunE: g.runPrinting(lsResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) > 1 {
				return badArgs("ls takes at most one argument, a folder")
			}
			if keysOnly && g.format != "simple" {
				return badArgs("--keys-only is only for `--write-out=simple`")
			}
			r, err := v.openLevels(ctx)
			if err != nil {
				return err
			}

			l := ls{levelReader: r, name: strings.Join(args, ""), keysOnly: keysOnly}
			l.prefix = l.name
			if !asPrefix && l.name != "" && !strings.HasSuffix(l.name, "/") {
				l.prefix += "/"
			}
			return l.run(ctx)
		}),
	}
	cmd.Flags().BoolVar(&asPrefix, "prefix", false, "list the names that begin with FOLDER, without adding a slash")
	cmd.Flags().BoolVar(&keysOnly, "keys-only", false, "print only the names, one on each line; requires -w simple")
	return cmd
}

// An ls is one run of the command.
type ls struct {
	*levelReader
	name     string // the argument
	prefix   string // name, with a slash if it needs one
	keysOnly bool
}

func (l *ls) run(ctx context.Context) error {
	v, list := l.v, lsResult{Entries: []levelEntry{}, keysOnly: l.keysOnly, hex: l.v.g.hex}
	if l.prefix != l.name {
		first, err := l.page(ctx, l.name, "", 1)
		if err != nil {
			return err
		}
		if len(first.Entries) > 0 && string(first.Entries[0].Key) == l.name {
			list.Entries = first.Entries
		}
	}

	// Lines need no common layout, so a large folder is printed while it is read.
	inColumns := v.results.interactive && !l.keysOnly
	inParts := !inColumns && (v.g.format == "simple" || v.g.format == "fields")
	found := false
	for from, more := "", true; more; {
		page, err := l.page(ctx, l.prefix, from, inspect.MaxLimit)
		if err != nil {
			return err
		}
		list.Entries = append(list.Entries, page.Entries...)
		from, more, found = string(page.Next), len(page.Next) > 0, found || len(list.Entries) > 0
		if inParts && more {
			if err := v.print(list); err != nil {
				return err
			}
			list.Entries = list.Entries[:0]
		}
	}

	if l.stale {
		v.notef(staleListWarning)
	}
	if !found {
		if err := l.explainEmpty(ctx); err != nil {
			return err
		}
	}
	if inColumns {
		return v.print(v.listed(list, ""))
	}
	return v.print(list)
}

// explainEmpty fails if the user may read nothing of what the argument names, because the keys may
// then exist. Otherwise, it tells an interactive user what else the argument may have meant.
func (l *ls) explainEmpty(ctx context.Context) error {
	v, keys := l.v, interval.Prefix([]byte(l.prefix))
	readable, restricted := v.readableKeys(ctx)
	if restricted && len(readable.Within(keys)) == 0 && !readable.Contains([]byte(l.name)) {
		return &failure{
			code: exitError, cause: sdk.ErrPermissionDenied,
			text: fmt.Sprintf("permission denied: the user may read no key that begins with %q", l.prefix),
		}
	}
	if !v.results.interactive {
		return nil
	}

	which := ""
	if restricted && !readable.Covers(keys) {
		which = " that you may read"
	}
	if l.name == "" {
		v.notef("There are no keys%s. Write one with 'muster ctl put KEY VALUE'.\n", which)
		return nil
	}
	v.notef("No key%s begins with %q.\n", which, l.prefix)

	ctx, cancel := context.WithTimeout(ctx, suggestionTimeout)
	defer cancel()
	other, hasSlash := strings.CutPrefix(l.prefix, "/")
	if !hasSlash {
		other = "/" + other
	}
	switch {
	case l.prefix != l.name && l.exists(ctx, l.name):
		v.notef("Other keys begin with %q; add --prefix to list them.\n", l.name)
	case l.exists(ctx, other):
		v.notef("A leading slash is part of a key's name; %s lists other keys.\n",
			termescape.Command("muster ctl ls %s", termescape.ShellArgs(other)))
	}
	return nil
}

// exists reports whether a key is known to begin with prefix.
func (l *ls) exists(ctx context.Context, prefix string) bool {
	page, err := l.page(ctx, prefix, "", 1)
	return err == nil && len(page.Entries) > 0
}
