package backup

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/process/config"
)

// logOptions holds the flags of `muster backup log`.
type logOptions struct {
	archive      archiveflags.Flags
	format       outputFormat
	prefix, user string
	values       bool
}

func logCommand() *cobra.Command {
	o := new(logOptions)
	cmd := &cobra.Command{
		Use:   "log --from URL",
		Short: "List who changed what, and when",
		Long: `Replay an archive and list the changes, oldest first: the revision, the time, the user, the action and
the keys. The list includes leases, users, roles, quotas, identities and members. It omits reads, and
requests that were rejected. A transaction shows "then" or "else" for the branch that it took. The user
is "-" without authentication, and for what the cluster did itself.

Gaps are named where they occur. After damage or a missing full snapshot, the list continues at the
next full snapshot, and the exit status is 1. With -w json, each change and each gap is a JSON
object on its own line.

Anyone who can write to the archive can alter it, so the list is not tamper-proof.`,
		Example: `  muster backup log --from /mnt/backup --identity backup.key --prefix /config/ \
    --since 2h
  muster backup log --from /mnt/backup --identity backup.key --user alice \
    --values -w json`,
		Args: cobra.NoArgs,
		RunE: interruptible(o.run),
	}
	f := cmd.Flags()
	o.archive.Add(f)
	o.format.addFlag(cmd)
	f.StringVar(&o.prefix, "prefix", "", "list only changes of keys with this prefix")
	f.StringVar(&o.user, "user", "", "list only changes by this user")
	f.String("since", "", "first `moment` to list: a revision, a time such as 14:05, or an age such as 10m (default: the start of the archive)")
	f.String("until", "", "last `moment` to list (default: the end of the archive)")
	f.BoolVar(&o.values, "values", false, "also print the values that were written")
	help.Group(cmd, "Archive", "from identity timeline s3-*")
	return cmd
}

func (o *logOptions) run(ctx context.Context, cmd *cobra.Command) error {
	since, err := parseMoment(cmd, "since")
	if err != nil {
		return err
	}
	until, err := parseMoment(cmd, "until")
	if err != nil {
		return err
	}
	if until.Revision != 0 && since.Revision > until.Revision || !until.Time.IsZero() && since.Time.After(until.Time) {
		return config.Usage(errors.New("--since is later than --until"))
	}
	v, err := o.archive.Open(ctx)
	if err != nil {
		return err
	}
	out, show := bufio.NewWriter(cmd.OutOrStdout()), archiveflags.Progress(cmd.ErrOrStderr())
	// The progress line and the list cannot share a terminal, so the list takes over when it starts.
	listing, shared := false, terminal.Is(cmd.OutOrStdout())
	list := func() {
		if shared && !listing {
			listing = true
			show(replay.Progress{Finished: true})
		}
	}
	checks, err := replay.Log(ctx, v, replay.LogOptions{
		Timeline: o.archive.Timeline, Since: since, Until: until,
		Progress: func(p replay.Progress) {
			_ = out.Flush() // the next write reports any error
			if !listing || p.Note != "" {
				show(p)
			}
		},
		Change: func(c replay.Change) error {
			if !o.selects(&c) {
				return nil
			}
			list()
			if o.format.json {
				return o.writeJSON(out, c)
			}
			return o.writeText(out, c)
		},
		Break: func(text string) error {
			list()
			if o.format.json {
				return termescape.WriteJSON(out, map[string]string{"notice": text})
			}
			_, err := termescape.Fprintf(out, "--- %s\n", text)
			return err
		},
	})
	flushErr := out.Flush()
	if err == nil {
		err = flushErr
	}
	if err == nil && checks != (replay.Checks{}) {
		fmt.Fprintf(cmd.ErrOrStderr(), "During the replay, %s\n", describeChecks(checks))
	}
	return err
}

// selects reports whether the flags select c. It removes the keys outside --prefix from c.
func (o *logOptions) selects(c *replay.Change) bool {
	if o.user != "" && c.User != o.user {
		return false
	}
	if o.prefix == "" {
		return true
	}
	c.Events = slices.DeleteFunc(c.Events, func(e mvcc.Event) bool { return !bytes.HasPrefix(e.KV.Key(), []byte(o.prefix)) })
	return len(c.Events) > 0
}

// logTime has a fixed width, so that the columns line up. It keeps all digits, because a truncated
// time would select the state before the change.
const logTime = "2006-01-02T15:04:05.000000000Z07:00"

// writeText prints a change. A put or a delete of one key takes one line; otherwise each key
// follows on its own line.
func (o *logOptions) writeText(w *bufio.Writer, c replay.Change) error {
	user := "-"
	if c.User != "" {
		user = word(c.User)
	}
	fmt.Fprintf(w, "%d  %s  %s  ", c.Revision, c.Time.Format(logTime), user)
	if len(c.Events) == 1 && (c.Action == "put" || c.Action == "delete") {
		return o.writeEvent(w, "", c.Events[0])
	}
	if c.Action == "delete" {
		c.Detail = phrase.Count(len(c.Events), "key")
	}
	_, err := fmt.Fprintln(w, strings.TrimSpace(c.Action+" "+termescape.Text(c.Detail)))
	for _, e := range c.Events {
		err = o.writeEvent(w, "    ", e)
	}
	return err
}

func (o *logOptions) writeEvent(w *bufio.Writer, indent string, e mvcc.Event) error {
	fmt.Fprintf(w, "%s%s %s", indent, operation(e), word(string(e.KV.Key())))
	if o.values && !e.Delete {
		fmt.Fprintf(w, " = %q", e.KV.Value())
	}
	if id := e.KV.Lease(); id != 0 {
		fmt.Fprintf(w, " (lease %016x)", uint64(id))
	}
	return w.WriteByte('\n')
}

func operation(e mvcc.Event) string {
	if e.Delete {
		return "delete"
	}
	return "put"
}

// word quotes a key or a name if it could be mistaken for anything else.
func word(s string) string {
	if s == "-" || strings.ContainsAny(s, ` "\`) || termescape.Text(s) != s {
		return strconv.Quote(s)
	}
	return s
}

// A changeRecord is the JSON form of a change.
type changeRecord struct {
	Timeline string      `json:"timeline"`
	Revision int64       `json:"revision"`
	Time     time.Time   `json:"time"`
	User     string      `json:"user"`
	Action   string      `json:"action"`
	Detail   string      `json:"detail,omitempty"`
	Keys     []keyRecord `json:"keys,omitempty"`
}

// A keyRecord holds a key or a value as a string if it is UTF-8, and otherwise in base64.
type keyRecord struct {
	Op          string  `json:"op"`
	Key         string  `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
	Lease       string  `json:"lease,omitempty"`
}

func (o *logOptions) writeJSON(w *bufio.Writer, c replay.Change) error {
	r := changeRecord{Timeline: c.Timeline, Revision: c.Revision, Time: c.Time, User: c.User, Action: c.Action, Detail: c.Detail}
	for _, e := range c.Events {
		k := keyRecord{Op: operation(e)}
		if key := e.KV.Key(); utf8.Valid(key) {
			k.Key = string(key)
		} else {
			k.KeyBase64 = key
		}
		if value := e.KV.Value(); o.values && !e.Delete && utf8.Valid(value) {
			k.Value = new(string(value))
		} else if o.values && !e.Delete {
			k.ValueBase64 = value
		}
		if id := e.KV.Lease(); id != 0 {
			k.Lease = fmt.Sprintf("%016x", uint64(id))
		}
		r.Keys = append(r.Keys, k)
	}
	return termescape.WriteJSON(w, r)
}
