package ctl

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func pkiAdoptCommand(g *globals) *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "adopt",
		Short: "Let a cluster with manually issued certificates issue its own",
		Long: `Let a cluster with manually issued certificates issue its own, by giving it the CAs that issued
them. Existing certificates keep working, so hosts can then change over one at a time. The cluster
must have authentication enabled. The command is safe to repeat.

The directory must contain ca.crt, ca.key, peer-ca.crt and peer-ca.key, as written by
'muster pki init'. The CAs may be intermediates of another CA. The command first checks that they
issued the certificates that the members present.`,
		Example: `  muster ctl pki adopt --dir pki --endpoints https://10.0.0.1:2379 \
    --cacert pki/ca.crt --cert pki/root/client.crt --key pki/root/client.key`,
		Args: noArgs(g),
		RunE: g.runPrinting(trustResult{}, func(ctx context.Context, v *invocation, _ []string) error {
			client, err := loadAdoptedCA(dir, "ca")
			if err != nil {
				return err
			}
			peer, err := loadAdoptedCA(dir, "peer-ca")
			if err != nil {
				return err
			}
			if err := v.checkMembersCAs(ctx, client, peer); err != nil {
				return err
			}
			s, err := callEnrollment(ctx, v, enrolladmin.TrustAdopt, enroll.AdoptRequest{
				Authority: enroll.Authority{Client: client.cert.Raw, Peer: peer.cert.Raw}, Keys: [][]byte{client.key, peer.key},
			})
			if err != nil {
				return err
			}
			r := newTrustResult(&s)
			r.summary = "The cluster now issues certificates from the CAs in " + dir
			err = v.print(r)
			v.adviseAfterAdoption(dir, client, peer)
			return err
		}),
	}
	cmd.Flags().StringVar(&dir, "dir", "pki", "directory of the CAs")
	return cmd
}

// An adoptedCA is a CA that was read from the operator's files.
type adoptedCA struct {
	file string
	cert *x509.Certificate
	key  []byte // in PKCS #8 form
}

func loadAdoptedCA(dir, name string) (adoptedCA, error) {
	file := filepath.Join(dir, name+".crt")
	a, err := pki.LoadAuthority(file, filepath.Join(dir, name+".key"))
	if errors.Is(err, fs.ErrNotExist) {
		return adoptedCA{}, &failure{code: exitInput, cause: err, text: err.Error(), hint: "set --dir to the directory with ca.crt, ca.key, peer-ca.crt and peer-ca.key"}
	} else if err != nil {
		return adoptedCA{}, wrapFailure(exitInput, "", err)
	}
	key, err := a.MarshalKey()
	return adoptedCA{file, a.Certificate(), key}, err
}

// checkMembersCAs returns an error if a member presents a certificate from another CA. A port that
// cannot be reached causes only a warning, because peer ports are often closed to operators, but at
// least one client port must be checked.
func (v *invocation) checkMembersCAs(ctx context.Context, client, peer adoptedCA) error {
	list, err := invoke(ctx, v, pb.NewClusterClient, pb.ClusterClient.MemberList, &pb.MemberListRequest{Linearizable: true})
	if err != nil {
		return err
	}
	checked := false
	for _, m := range list.GetMembers() {
		name := cmp.Or(m.GetName(), fmt.Sprintf("%x", m.GetID()))
		for _, port := range []struct {
			use  string
			urls []string
			ca   adoptedCA
		}{{"client", m.GetClientURLs(), client}, {"peer", m.GetPeerURLs(), peer}} {
			leaf, err := fetchCertificate(ctx, cmp.Or(v.g.dialTimeout, v.g.commandTimeout), port.urls...)
			if err != nil {
				v.notef("Warning: cannot check that %s issued the certificate on the %s port of %s: %v\n", port.ca.file, port.use, name, err)
				continue
			}
			if leaf.CheckSignatureFrom(port.ca.cert) != nil {
				return &failure{
					code: exitError, text: fmt.Sprintf("%s did not issue the certificate on the %s port of %s, whose issuer is %q", port.ca.file, port.use, name, leaf.Issuer),
					hint: "nothing was changed; set --dir to the CAs that issued the members' certificates, or first give the members certificates from these CAs",
				}
			}
			checked = checked || port.use == "client"
		}
	}
	if !checked {
		return &failure{code: exitError, text: "no member could be reached over TLS at the client URLs that 'member list' shows", hint: "nothing was changed; the members need certificates from these CAs first; run the command on a member's host if the URLs cannot be reached from here"}
	}
	return nil
}

func (v *invocation) adviseAfterAdoption(dir string, cas ...adoptedCA) {
	v.notef(`Existing certificates keep working. Next, at your own pace:
  1. Enroll yourself: 'muster ctl token create --for client --role root', then 'muster ctl enroll --enroll-file FILE'.
  2. Restart each agent and link with --enroll-file, and without its certificate, key, CA and password settings.
     An agent's token must allow all of its services, and needs --role if templates or --etcd-prefixes read other keys.
  3. Restart one member at a time without --cert-file, --key-file, --trusted-ca-file and their --peer- counterparts.
  4. Save the CA keys with 'muster ctl pki export FILE'.
  5. Once nothing uses a manually issued certificate, 'muster ctl pki rotate' makes the files in %s worthless.
`, dir)
	if _, err := os.Stat(filepath.Join(dir, "revoked.crl")); err == nil {
		v.notef("Keep --client-crl-file and --peer-crl-file until after the rotation, or revoked certificates work again.\n")
	}
	if slices.ContainsFunc(cas, func(ca adoptedCA) bool { return ca.cert.CheckSignatureFrom(ca.cert) != nil }) {
		v.notef("Before step 1, add each intermediate CA to the CA files that list only its root: the cluster's certificates do not include it.\n")
	}
}
