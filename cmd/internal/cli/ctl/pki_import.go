package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func pkiImportCommand(g *globals) *cobra.Command {
	var dir, passphraseFile string
	var identities []string
	var reset bool
	cmd := &cobra.Command{
		Use:   "import FILE --data-dir DIR",
		Short: "Put exported CA keys into a stopped member's data directory",
		Long: `Put the CA keys from 'pki export' into a stopped member's data directory. Run the command after
'snapshot restore', for each restored member, as the user that owns the directory. Use the newest
export, even with an older snapshot. The command needs no running cluster.

A file that was exported with --recipient needs --identity. Otherwise the passphrase is prompted
for, unless --passphrase-file is set.`,
		Example: `  muster ctl snapshot restore backup.db --data-dir m1 --name m1 \
    --initial-advertise-peer-urls https://10.0.0.1:2380
  muster ctl pki import ca.age --data-dir m1`,
		RunE: g.run(func(_ context.Context, v *invocation, args []string) error {
			switch {
			case len(args) != 1:
				return badArgs("pki import needs one argument, the file from 'pki export'")
			case dir == "":
				return badArgs("--data-dir is required: specify the stopped member's data directory")
			case len(identities) > 0 && passphraseFile != "":
				return badArgs("--identity and --passphrase-file cannot be used together")
			}
			trust, err := storedTrust(dir)
			if err != nil {
				return err
			}
			keys := agefile.Keys{IdentityFiles: identities}
			if len(identities) == 0 {
				keys.Passphrase = func() (string, error) { return v.passphrase(passphraseFile, "Passphrase: ") }
			}
			ring, err := readExport(args[0], keys)
			if err != nil {
				return err
			}
			if trust != nil && keyring.Replaces(&ring.Trust, trust) && !reset {
				return &failure{code: exitError, text: "the file holds CAs from 'pki reset', which revoke all identities and tokens in " + dir, hint: "nothing was changed; to accept that, add --reset"}
			}
			if err := checkExportFits(&ring, trust); err != nil {
				return err
			}
			return v.installKeys(dir, ring)
		}),
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "the stopped member's data directory")
	cmd.Flags().BoolVar(&reset, "reset", false,
		"accept CAs from 'pki reset' that replace the member's, after which all hosts must enroll again")
	cmd.Flags().StringArrayVar(&identities, "identity", nil, "file with an age private key, as written by age-keygen; may be repeated")
	cmd.Flags().StringVar(&passphraseFile, "passphrase-file", "", "file whose first line is the passphrase")
	return cmd
}

// storedTrust returns the trust in a stopped member's state, or nil if the state has none.
func storedTrust(dir string) (*enroll.Trust, error) {
	info, err := os.Stat(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	// The member could not read files that another user writes.
	if err == nil && !ownedByCaller(info) {
		return nil, &failure{code: exitError, text: dir + " belongs to another user", hint: "run the command as the user that runs the member, for example with 'sudo -u muster'"}
	}
	if !datadir.HasMember(vfs.OS(), dir) {
		return nil, &failure{code: exitError, text: dir + " holds no member's data", hint: "run 'muster ctl snapshot restore' first, and then import into the same --data-dir"}
	}
	lock, err := datadir.Acquire(vfs.OS(), dir)
	if err != nil {
		return nil, lockError(dir, err)
	}
	stopped, err := node.Salvage(vfs.OS(), dir)
	if err := errors.Join(err, lock.Close()); err != nil {
		return nil, err
	}
	return stopped.View.Auth.Trust(), nil
}

func lockError(dir string, err error) error {
	if errors.Is(err, vfs.ErrLocked) {
		return &failure{code: exitError, cause: err, text: dir + " is in use by a running member", hint: "stop the member first"}
	}
	return err
}

// readExport decrypts and verifies the file that "pki export" wrote.
func readExport(file string, keys agefile.Keys) (enroll.Keyring, error) {
	b, err := agefile.ReadFile(file, keys)
	if err != nil {
		for cause, hint := range map[error]string{
			agefile.ErrNeedsKey:        "specify the recipient's private key with --identity FILE",
			agefile.ErrNeedsPassphrase: "omit --identity",
			agefile.ErrNotEncrypted:    "specify the file that 'pki export' wrote",
		} {
			if errors.Is(err, cause) {
				return enroll.Keyring{}, &failure{code: exitInput, cause: err, text: err.Error(), hint: hint}
			}
		}
		return enroll.Keyring{}, wrapFailure(exitInput, "", err)
	}
	var e keyExport
	err = json.Unmarshal(b, &e)
	switch {
	case e.Format == exportFormat && e.Version > exportVersion:
		err = fmt.Errorf("%s has format version %d, from a newer release: upgrade Muster", file, e.Version)
	case err != nil || e.Format != exportFormat: // the decoder's error may quote a key
		err = fmt.Errorf("%s was decrypted, but is not a file from 'pki export'", file)
	default:
		if err = keyring.Verify(e.Keyring); err != nil {
			err = fmt.Errorf("%s holds unusable CA keys: %w", file, err)
		}
	}
	return e.Keyring, wrapFailure(exitInput, "", err)
}

// checkExportFits returns an error if a member whose state has the given trust cannot use ring.
func checkExportFits(ring *enroll.Keyring, trust *enroll.Trust) error {
	if trust == nil { // the snapshot predates the adoption
		return nil
	}
	switch keyring.Compare(&ring.Trust, trust) {
	case keyring.Unrelated:
		return &failure{code: exitError, text: "the file holds the CA keys of another cluster than the data directory's", hint: "nothing was changed; use an export from the cluster that the snapshot was taken of, or, if there is none, see 'muster pki reset'"}
	case keyring.NotLater:
		if keyring.Verify(enroll.Keyring{Trust: keyring.FirstTrust(trust.Current), Keys: ring.Keys}) != nil {
			return &failure{code: exitError, text: "the file was exported before a rotation or a reset, and lacks the CA keys that the data directory needs", hint: "nothing was changed; use a later export, or, if there is none, see 'muster pki reset'"}
		}
	case keyring.Later:
	}
	return nil
}

func (v *invocation) installKeys(dir string, ring enroll.Keyring) (err error) {
	lock, err := datadir.Acquire(vfs.OS(), dir)
	if err != nil {
		return lockError(dir, err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	// The requirement comes first, so that an interrupted import leaves no member that starts without it.
	if ring.ClientCertAuth {
		if err := server.InheritClientCertAuth(dir); err != nil {
			return err
		}
	}
	installed, err := keyring.Install(keyring.Dir(dir), ring)
	if err != nil {
		return err
	}
	if ring.ClientCertAuth && server.RequiresClientCert(dir) {
		v.notef("Clients still need a certificate, unless you start the member with --client-cert-auth=false.\n")
	}
	if t := installed.Trust(); keyring.Compare(&t, &ring.Trust) == keyring.Later {
		_, err = termescape.Fprintf(v.out, "%s already holds later CA keys of this cluster, which were kept\n", dir)
		return err
	}
	_, err = termescape.Fprintf(v.out, "Imported the CA keys into %s: start the member as usual\n", dir)
	v.notef("%s\n", server.StartNote(dir))
	return err
}
