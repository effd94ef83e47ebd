// Package archiveflags holds the flags and the progress display of the commands that read a backup
// archive.
package archiveflags

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/process/config"
)

// Flags says where an archive is and how to decrypt it.
type Flags struct {
	From       string
	Identities []string
	Timeline   string

	storage blob.Options
}

// Add defines --from, --identity, --timeline and the --s3-* flags on fs.
func (f *Flags) Add(fs *pflag.FlagSet) {
	fs.StringVar(&f.From, "from", "", "backup archive to read: a directory, or s3://BUCKET/PREFIX")
	fs.StringArrayVar(&f.Identities, "identity", nil, "`file` with the age private key that decrypts the archive; may be repeated")
	fs.StringVar(&f.Timeline, "timeline", "", "use only the timeline whose `name` starts like this; 'muster backup status' lists the timelines")
	f.storage.AddFlags(fs)
}

// Given reports whether the user asked for an archive. If --from is then missing, Open says so.
func (f *Flags) Given() bool { return f.From != "" || len(f.Identities) > 0 || f.Timeline != "" }

// Open opens the archive. Mistakes in the flags are usage errors.
func (f *Flags) Open(ctx context.Context) (*vault.Vault, error) {
	if f.From == "" {
		return nil, config.Usage(errors.New("no archive: set --from to a directory or to s3://BUCKET/PREFIX"))
	}
	keys, err := agefile.Keys{IdentityFiles: f.Identities}.Load()
	if err != nil {
		return nil, config.Usage(fmt.Errorf("--identity: %w", err))
	}
	store, err := blob.Open(f.From, f.storage)
	if err != nil {
		return nil, config.Usage(err)
	}
	return vault.Open(ctx, store, keys)
}
