package profile

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

// formatVersion is the version of profile.json.
const formatVersion = 1

var errNewer = errors.New("it was written by a newer release: upgrade Muster on this machine")

// A record is the content of profile.json.
type record struct {
	Version     int           `json:"version"`
	Kind        enroll.Kind   `json:"kind"`
	Name        string        `json:"name"`
	Token       string        `json:"token,omitempty"` // ID of the token that it enrolled with
	Endpoints   []string      `json:"endpoints"`
	Rights      enroll.Rights `json:"rights,omitzero"`
	Generation  uint64        `json:"generation"`
	Certificate []byte        `json:"certificate"`
	CAs         [][]byte      `json:"cas"`
	// Cluster is the ID of the cluster, or 0 if it is unknown.
	Cluster uint64 `json:"cluster,omitempty,string"`
	// Members holds the sorted client URLs that the cluster last listed. Endpoints may hold more.
	Members []string `json:"members,omitempty"`
	// Entrances holds the addresses that were given for the enrollment, and that the cluster does not list.
	Entrances []string `json:"entrances,omitempty"`
	// Refused is the last token for this name that the cluster has refused. It is not tried again.
	Refused *refusedToken `json:"refused,omitempty"`
	// Lineage holds the pins of the cluster's CAs, including retired ones. They are not trusted, and
	// only serve to recognize the cluster's tokens.
	Lineage []enroll.Digest `json:"lineage,omitempty"`
	// Obtained is when the certificate arrived, by this machine's clock.
	Obtained time.Time `json:"obtained"`
	// Reported is set once the cluster has recorded that this certificate is stored.
	Reported bool `json:"reported,omitempty"`
}

func parseRecord(data []byte) (r record, err error) {
	err = json.Unmarshal(data, &r)
	switch {
	case r.Version > formatVersion:
		return r, errNewer
	case err != nil:
		return r, fmt.Errorf("%s: %w", recordFile, err)
	case r.Version < 1 || !r.Kind.Valid() || len(r.Endpoints) == 0:
		return r, fmt.Errorf("%s lacks the version, the kind or the endpoints", recordFile)
	}
	return r, nil
}

// pins returns the pins of the trusted CAs.
func (r *record) pins() (pins []enroll.Digest) {
	for _, der := range r.CAs {
		if ca, err := x509.ParseCertificate(der); err == nil {
			pins = append(pins, enroll.KeyOf(ca))
		}
	}
	return pins
}

// sharesCA reports whether r and other trust a common CA, and so belong to the same cluster.
func (r *record) sharesCA(other *record) bool {
	ours := r.pins()
	return slices.ContainsFunc(other.pins(), func(pin enroll.Digest) bool { return slices.Contains(ours, pin) })
}

// A state is a valid record together with its key. It is immutable.
type state struct {
	record
	issued exchange.Issued
	key    *ecdsa.PrivateKey
}

func newState(r record, key *ecdsa.PrivateKey) (*state, error) {
	response := enroll.Response{Name: r.Name, Certificate: r.Certificate, CAs: r.CAs, Generation: r.Generation}
	issued, err := exchange.Check(&response, r.Kind, key.Public())
	if err != nil {
		return nil, err
	}
	if len(r.Endpoints) == 0 {
		return nil, errors.New("the cluster has no endpoints")
	}
	return &state{r, issued, key}, nil
}

// with returns the state that results if a machine with record r and key receives resp.
func (r record) with(resp *exchange.Result, key *ecdsa.PrivateKey) (*state, error) {
	r.Version, r.Name, r.Rights, r.Cluster = formatVersion, resp.Name, resp.Rights, resp.Cluster
	r.Generation, r.Certificate, r.CAs = resp.Generation, resp.Certificate, resp.CAs
	r.Obtained, r.Reported = certclock.Now().UTC(), false
	// A request to a plaintext endpoint would have no identity and no protection.
	if secure := slices.DeleteFunc(slices.Clone(resp.Endpoints), isPlaintext); len(secure) > 0 {
		r.Endpoints, r.Members = secure, slices.Compact(slices.Sorted(slices.Values(secure)))
		for _, address := range resp.Addresses {
			if !r.lists(address) {
				r.Endpoints = append(r.Endpoints, "https://"+address)
			}
		}
		// They may be load balancers or a NAT, and the only addresses that work from here.
		r.Entrances = slices.DeleteFunc(slices.Clone(r.Entrances), r.lists)
		for _, address := range r.Entrances {
			r.Endpoints = append(r.Endpoints, "https://"+address)
		}
	}
	if len(resp.Chain) > 0 {
		r.Lineage = nil
		for _, ca := range resp.Chain[1:] {
			r.Lineage = append(r.Lineage, enroll.KeyOf(ca))
		}
	}
	return newState(r, key)
}

// due returns when to renew. The time has no monotonic reading, so it also holds after a suspend.
// It is between 45% and 55% of the lifetime, and is the same in every process that has the profile.
func (s *state) due() time.Time {
	cert := s.issued.Certificate
	left := cert.NotAfter.Sub(s.Obtained)
	if s.skewed() {
		left = min(cert.NotAfter.Sub(cert.NotBefore), 2*time.Hour)
	}
	fraction := 0.45 + 0.1*float64(sha256.Sum256(cert.Raw)[0])/255
	return s.Obtained.Add(max(time.Duration(float64(left)*fraction), time.Second))
}

// isDue reports whether it is time to renew, which it also is if the clock has jumped back.
func (s *state) isDue(now time.Time) bool {
	return !now.Before(s.due()) || now.Before(s.Obtained.Add(-time.Minute))
}

// skewed reports whether the certificate was not valid by this machine's clock when it arrived.
func (s *state) skewed() bool { return !s.validAt(s.Obtained) }

func (s *state) validAt(t time.Time) bool {
	return !t.Before(s.issued.Certificate.NotBefore) && !t.After(s.issued.Certificate.NotAfter)
}

// copies returns the content of the PEM files that repeat parts of the record.
func (s *state) copies() map[string][]byte {
	return map[string][]byte{caFile: encodePEM("CERTIFICATE", s.CAs...), certFile: encodePEM("CERTIFICATE", s.Certificate)}
}

func encodePEM(kind string, blocks ...[]byte) (text []byte) {
	for _, der := range blocks {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
	}
	return text
}

func encodeKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return encodePEM("PRIVATE KEY", der), err
}

// parseKey returns the key in text, or nil.
func parseKey(text []byte) *ecdsa.PrivateKey {
	block, _ := pem.Decode(text)
	if block == nil {
		return nil
	}
	parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil on failure
	key, _ := parsed.(*ecdsa.PrivateKey)
	return key
}
