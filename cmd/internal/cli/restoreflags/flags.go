// Package restoreflags holds the flags and the messages that `muster ctl snapshot restore` and
// `muster backup restore` share.
package restoreflags

import (
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
)

// Flags describes the member to restore.
type Flags struct {
	Member server.Config

	set       *pflag.FlagSet
	bump      uint64
	compacted bool
}

// Add defines the flags on fs.
func (f *Flags) Add(fs *pflag.FlagSet) {
	f.Member, f.set = server.Default(), fs
	f.Member.AddFoundingFlags(fs)
	fs.Uint64Var(&f.bump, "bump-revision", machine.FallbackBump, "amount to add to the snapshot's revision; without this flag, the starting revision is computed from the current time (the default amount is added only if the system clock is wrong)")
	fs.BoolVar(&f.compacted, "mark-compacted", true, "mark all revisions before the new starting revision as compacted")
	fs.Int64Var(&f.Member.QuotaBackendBytes, "quota-backend-bytes", 0, "maximum size of the data in bytes, including old revisions (0: the snapshot's quota, or 2 GiB for an etcd snapshot)")
}

// A Target is a data directory to restore into.
type Target struct {
	Config restore.Config

	member  *server.Config
	options restore.Options
}

// Target validates the flags. Its errors are usage errors.
func (f *Flags) Target() (*Target, error) {
	compacted := f.compacted && (f.bump != 0 || f.set.Changed("mark-compacted"))
	if (f.bump > 0) != compacted {
		return nil, errors.New("--mark-compacted required if --bump-revision > 0, and disallowed otherwise")
	}
	if f.bump > math.MaxInt64/2 {
		return nil, fmt.Errorf("--bump-revision %d is too large", f.bump)
	}
	cfg, err := f.Member.Founding()
	if err != nil {
		return nil, err
	}
	cfg.Machine.Settings.Quota = f.Member.QuotaBackendBytes
	t := &Target{Config: cfg, member: &f.Member, options: restore.Options{AdvanceRevision: true}}
	if f.set.Changed("bump-revision") || f.bump != machine.FallbackBump {
		t.options = restore.Options{BumpRevision: int64(f.bump), MarkCompacted: compacted}
	}
	return t, nil
}

// Restore calls write to fill the data directory. It then prints the result on stdout, and on
// stderr what the operator must do next.
func (t *Target) Restore(stdout, stderr io.Writer, write func(restore.Config, restore.Options) (revision int64, err error)) error {
	opts, dir := t.options, t.Config.Dir
	opts.Enrolled = t.member.SaveRestored
	opts.Advise = func(text string) {
		fmt.Fprint(stderr, text)
		if !keyring.Exists(keyring.Dir(dir)) {
			termescape.Fprintf(stderr, "A snapshot holds no CA keys. "+
				"Before you start the member, import the file from 'pki export':\n"+
				"  muster pki import FILE --data-dir %s\nWithout that file, see 'muster pki reset'.\n",
				termescape.ShellWord(dir))
		}
	}
	rev, err := write(t.Config, opts)
	if err != nil {
		return err
	}
	bound := ""
	if opts.AdvanceRevision {
		bound = " or higher"
	}
	_, err = fmt.Fprintf(stdout, "Restored into %s: the cluster begins at revision %d%s\n", dir, rev, bound)
	fmt.Fprintln(stderr, server.StartNote(dir))
	return err
}
