package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/sdk"
)

// A side is the link's access to one of its two clusters: an identity, or else the access flags.
type side struct {
	name                     string // "local" or "source"; also the identity's directory
	endpointsFlag, tokenFlag string
	use, caUse               certmetric.Use

	access    connect.Access
	tokenFile string
	stored    *daemonid.Stored   // set by load if there is an identity, or a token for one
	identity  *daemonid.Identity // set by open if stored is set
}

// load reads the identity in dir and the token, without contacting the cluster.
func (s *side) load(dir string, read daemonid.TokenReader) (err error) {
	if s.access.Endpoints, err = sdk.ParseEndpoints(s.access.Endpoints...); err != nil {
		return fmt.Errorf("%s: %w", s.endpointsFlag, err)
	}
	s.stored, err = daemonid.Load(daemonid.Config{Kind: enroll.Link, Dir: filepath.Join(dir, s.name), File: s.tokenFile, Flag: s.tokenFlag, Read: read})
	if err != nil || s.stored == nil {
		return err
	}
	if err := daemonid.CheckEndpoints(s.access.Endpoints); err != nil {
		return fmt.Errorf("%s: %w", s.endpointsFlag, err)
	}
	return nil
}

// token returns the side's token, or a zero token.
func (s *side) token() enroll.Token {
	if s.stored == nil || s.stored.Token == nil {
		return enroll.Token{}
	}
	return *s.stored.Token
}

// config returns the SDK configuration. Before open, the result serves only for validation.
func (s *side) config() (sdk.Config, error) {
	switch {
	case s.identity != nil:
		return sdk.Config{Endpoints: s.identity.Endpoints(), TLSFrom: s.identity.TLSConfig}, nil
	case s.stored != nil:
		return sdk.Config{Endpoints: s.stored.Endpoints(), TLS: &tls.Config{MinVersion: tls.VersionTLS12}}, nil
	case len(s.access.Endpoints) == 0:
		return sdk.Config{}, fmt.Errorf("%s is required: specify the cluster's member addresses, such as https://10.2.0.1:2379, or a token with %s", s.endpointsFlag, s.tokenFlag)
	}
	return s.access.Config()
}

// identityName returns the name under which the side enrolls. The name starts with the token's
// purpose, so that one host can run several links in a cluster.
func (s *side) identityName(host, dc string) (string, error) {
	if name := s.stored.Name(); name != "" {
		return name, nil
	}
	if host == "" {
		var err error
		if host, err = os.Hostname(); err != nil {
			return "", fmt.Errorf("cannot determine the host name: %w: set --name", err)
		}
	}
	name := cmp.Or(s.token().Purpose, dc) + "." + strings.ToLower(host)
	if err := enroll.CheckName(enroll.Link, name); err != nil {
		return "", fmt.Errorf("--name: %w", err)
	}
	return name, nil
}

// open enrolls the side if necessary, and adds its certificates to the collector.
func (s *side) open(ctx context.Context, host, dc string, certificates *certmetric.Collector, log *slog.Logger) error {
	if s.stored == nil {
		certificates.Add(s.use, certmetric.ChainFile(s.access.Cert))
		certificates.Add(s.caUse, certmetric.CAFile(s.access.CA))
		return nil
	}
	name, err := s.identityName(host, dc)
	if err != nil {
		return err
	}
	log = log.With("cluster", s.name)
	if s.identity, err = s.stored.Open(ctx, name, s.access.Endpoints, log); err != nil {
		return fmt.Errorf("%s: %w", s.tokenFlag, err)
	}
	if s.access.CA+s.access.Cert+s.access.User != "" {
		log.Warn("the link is enrolled, so its other credentials for this cluster are ignored; remove them", "identity", s.stored.Dir)
	}
	s.identity.AddTo(certificates, s.use, s.caUse)
	return nil
}

// enrolledName returns the name of the side's identity, or "" if it has none.
func (s *side) enrolledName() string {
	if s.identity == nil {
		return ""
	}
	return s.identity.Name()
}

// problems returns one message for each fault of the side's credentials.
func (s *side) problems() []string {
	if s.identity == nil {
		return s.access.Problems(certclock.Now())
	}
	if err := cmp.Or(s.identity.Problem(), s.identity.TokenProblem()); err != nil {
		return []string{fmt.Sprintf("in the %s cluster, %v", s.name, err)}
	}
	return nil
}
