package ctl

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/textfile"
)

func consoleCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "console",
		Short: "Print a one-time login URL for the web console",
		Long: `Print a URL that opens a member's web console and logs the browser in with your permissions. The
URL works once, within two minutes. It is the only text on standard output. With -w json, the
output also has the user and the number of seconds for which the URL works.

You need a profile, a client certificate or a password. While authentication is disabled, the command
prints the console's plain address.`,
		Example: `  muster ctl console
  xdg-open "$(muster ctl console)"`,
		Args: noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			in, err := v.inspector(ctx)
			if err != nil {
				return err
			}
			var problems []string
			for endpoint, err := range in.responding(ctx) {
				var login consoleLogin
				if err == nil {
					login, err = in.createLogin(ctx, endpoint)
				}
				if _, final := errors.AsType[*failure](err); final {
					return err
				} else if err != nil {
					problems = append(problems, endpoint+": "+err.Error())
					continue
				}
				url := login.URL(login.base)
				if err := v.printText(termescape.Text(url)+"\n", consoleURL{url, login.User, login.TTL}); err != nil {
					return err
				}
				for _, note := range in.loginNotes(ctx, login) {
					_, _ = termescape.Fprintf(v.err, "%s\n", note) // the URL has been printed
				}
				return nil
			}
			return &failure{
				code: exitConnection, text: "no member created a login URL: " + strings.Join(problems, "; "),
				hint: "check that --endpoints lists a member's HTTP address; without a quorum, open " + console.Path + " there and log in with your password",
			}
		}),
	}
}

// A consoleURL is the JSON output. It has only a URL while authentication is disabled.
type consoleURL struct {
	URL  string `json:"url"`
	User string `json:"user,omitempty"`
	TTL  int    `json:"ttl,omitempty"` // in seconds
}

// A consoleLogin is a login code, and the member that created it.
type consoleLogin struct {
	console.Code
	base string
	leaf *x509.Certificate // the member's certificate, or nil without TLS
}

// createLogin asks one endpoint for a code. It returns a *failure if no other member would do better.
func (in *inspector) createLogin(ctx context.Context, endpoint string) (login consoleLogin, err error) {
	if strings.HasPrefix(endpoint, "unix") {
		return login, errors.New("a browser cannot connect to a Unix socket")
	}
	ctx, cancel := context.WithTimeout(ctx, saturate.Add(in.g.commandTimeout, inspect.Wait))
	defer cancel()
	base, transport := connect.HTTP(endpoint, in.tls, in.g.dialTimeout)
	q, err := http.NewRequestWithContext(ctx, http.MethodPost, base+console.CodesPath, http.NoBody)
	if err != nil {
		return login, err
	}
	in.g.authorize(q, in.cfg)
	r, err := transport.RoundTrip(q)
	if err != nil {
		return login, err
	}
	defer r.Body.Close()
	login.base = base
	if r.TLS != nil {
		login.leaf = r.TLS.PeerCertificates[0]
	}
	if r.StatusCode == http.StatusOK {
		return login, json.NewDecoder(r.Body).Decode(&login.Code)
	}
	refusal := &inspect.ErrorBody{Text: r.Status}
	_ = json.NewDecoder(r.Body).Decode(refusal) // otherwise the HTTP status remains as the text
	switch r.StatusCode {
	case http.StatusUnauthorized:
		return login, &failure{code: exitError, text: refusal.Text, hint: "use a profile, --user with the correct password, or a client certificate with --cert and --key"}
	case http.StatusForbidden:
		return login, &failure{code: exitError, text: refusal.Text}
	case http.StatusNotFound, http.StatusMethodNotAllowed:
		return login, errors.New("this is an agent or etcd")
	}
	return login, refusal
}

// loginNotes returns what the user needs to know to open the URL.
func (in *inspector) loginNotes(ctx context.Context, login consoleLogin) []string {
	notes := []string{"Authentication is disabled, so the console needs no login."}
	if login.Code.Code != "" {
		expiry := time.Now().Add(time.Duration(login.TTL) * time.Second)
		notes[0] = fmt.Sprintf("This URL logs in as %s. It works once, until %s (in %d seconds).", login.User, expiry.Format("15:04:05 MST"), login.TTL)
	}
	if login.leaf == nil {
		return notes
	}
	file := in.g.cacert
	if file == "" && in.g.profile != nil {
		file, _, _ = in.g.profile.Files()
	}
	if ca := findIssuer(file, login.leaf); ca != nil {
		notes = append(notes, "The browser must trust the CA in "+file+", or you must accept the member's certificate.", "  CA's SHA-256 fingerprint:     "+fingerprint(ca))
	} else {
		notes = append(notes, "If the browser does not trust the member's certificate, compare its fingerprint before you accept it.")
	}
	notes = append(notes, "  Member's SHA-256 fingerprint: "+fingerprint(login.leaf))
	if in.requiresCertificate(ctx, login.base) {
		notes = append(notes, "This member refuses connections without a client certificate, so the browser needs one too. "+
			"To admit browsers without one, start the member with --client-cert-optional instead of --client-cert-auth.")
	}
	return notes
}

// requiresCertificate reports whether the member refuses a connection without a client certificate.
// It tries one, because several flags can have that effect, and so can a proxy.
func (in *inspector) requiresCertificate(ctx context.Context, base string) bool {
	if in.tls == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, in.g.commandTimeout)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/version", http.NoBody)
	if err != nil {
		return false
	}
	var asked atomic.Bool
	anonymous := in.tls.Clone()
	anonymous.ClientSessionCache = nil
	anonymous.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		asked.Store(true)
		return &tls.Certificate{}, nil
	}
	_, transport := connect.HTTP(base, anonymous, in.g.dialTimeout)
	r, err := transport.RoundTrip(q)
	if err == nil {
		_ = r.Body.Close()
	}
	return err != nil && asked.Load() && ctx.Err() == nil
}

// findIssuer returns the certificate in a PEM file that signed leaf, or nil.
func findIssuer(file string, leaf *x509.Certificate) *x509.Certificate {
	rest, _ := os.ReadFile(file) // without the file, the notes name no CA
	rest = textfile.PEM(rest)
	for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
		if ca, err := x509.ParseCertificate(block.Bytes); err == nil && leaf.CheckSignatureFrom(ca) == nil {
			return ca
		}
	}
	return nil
}

// fingerprint formats a certificate's digest as Chromium shows it.
func fingerprint(c *x509.Certificate) string { return fmt.Sprintf("%x", sha256.Sum256(c.Raw)) }
