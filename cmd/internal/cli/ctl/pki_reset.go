package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func pkiResetCommand(g *globals) *cobra.Command {
	var dir, passphraseFile string
	var recipients []string
	cmd := &cobra.Command{
		Use:   "reset FILE --data-dir DIR",
		Short: "Give a stopped cluster new CAs, after which all hosts must enroll again",
		Long: `Give a stopped cluster new CAs, if the old ones have expired, or their keys are lost or in hostile
hands. Otherwise use 'pki rotate', which causes no downtime.

Stop all members, and run the command for one of them, as the user that owns the directory. It also
saves the new keys in FILE, encrypted as by 'pki export'. Give them to each other member with
'pki import --reset'. When the members start, they revoke all identities and drop all tokens, so
every agent, link and client must enroll again. Data, users and roles stay.`,
		Example: `  muster ctl pki reset ca.age --data-dir m1
  muster ctl pki import ca.age --data-dir m2 --reset
  muster server --data-dir m1 --new-admin-profile`,
		RunE: g.run(func(_ context.Context, v *invocation, args []string) error {
			switch {
			case len(args) != 1 || args[0] == "" || args[0] == "-":
				return badArgs("pki reset needs one argument, the name of a new file for the new CA keys")
			case dir == "":
				return badArgs("--data-dir is required: specify a stopped member's data directory")
			case len(recipients) > 0 && passphraseFile != "":
				return badArgs("--recipient and --passphrase-file cannot be used together")
			}
			to, err := agefile.ParseRecipients(recipients)
			if err != nil {
				return badArgs("--recipient: %v", err)
			}
			if _, err := os.Lstat(args[0]); err == nil {
				return &failure{code: exitError, text: args[0] + " already exists", hint: "choose another name; if the file is from a reset, use 'muster pki import --reset', because all members need the same CAs"}
			}
			trust, err := storedTrust(dir)
			if err != nil {
				return err
			}
			if trust == nil {
				return &failure{code: exitError, text: "the cluster in " + dir + " has no CAs to reset", hint: "to make it issue its own certificates, see 'muster pki adopt'"}
			}
			if len(recipients) == 0 {
				if to, err = v.newPassphrase(passphraseFile); err != nil {
					return err
				}
			}
			return v.resetKeys(dir, trust, args[0], to)
		}),
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "a stopped member's data directory")
	cmd.Flags().StringArrayVar(&recipients, "recipient", nil, "age public key (age1…) that can decrypt the file; may be repeated")
	cmd.Flags().StringVar(&passphraseFile, "passphrase-file", "", "file whose first line is the passphrase")
	return cmd
}

// resetKeys writes the file first, so that no member has keys that the others cannot get.
func (v *invocation) resetKeys(dir string, old *enroll.Trust, file string, to agefile.Recipients) (err error) {
	lock, err := datadir.Acquire(vfs.OS(), dir)
	if err != nil {
		return lockError(dir, err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	ring, err := keyring.NewReplacement(keyring.Dir(dir), old)
	if err != nil {
		return err
	}
	ring.Trust.Exported = certclock.Now().UnixNano()
	if ring.ClientCertAuth = server.RequiresClientCert(dir); ring.ClientCertAuth {
		if err := server.InheritClientCertAuth(dir); err != nil {
			return err
		}
	}
	err = agefile.Create(file, to, func(w io.Writer) error {
		return json.NewEncoder(w).Encode(keyExport{exportFormat, exportVersion, ring})
	})
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", file, err)
	}
	kept, err := keyring.Reset(keyring.Dir(dir), ring)
	if err != nil {
		return &failure{code: exitError, cause: err, text: err.Error(), hint: "correct that, delete " + file + ", and repeat the command"}
	}
	if kept != "" {
		v.notef("The old keys are in %s. Delete that file once the cluster runs.\n", kept)
	}
	v.notef(`Next steps:
  1. For each other member, while it is stopped: muster pki import %s
  2. Start the members, one of them with --new-admin-profile.
  3. Remove the identity directory of each agent and link, and each client's profile. Enroll them with new tokens.
`, termescape.WithFlags(termescape.ShellArgs(file), "--data-dir DIR --reset"))
	_, err = termescape.Fprintf(v.out, "New CAs stored in %s, and saved, encrypted, in %s\n", dir, file)
	v.notef("%s\n", server.StartNote(dir))
	return err
}
