package brokerload

import (
	"crypto/tls"
	"fmt"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/sdk"
)

// Admin is the user that creates channels and other users.
const Admin = "root"

const serverName = "server"

// A PKI holds the certificates of a secure cluster. A nil PKI means plain text and no users.
type PKI struct {
	dir string
	// Users has a name for each program. It is the common name of the program's certificate.
	Users []string
}

// newPKI writes a CA to dir, and certificates for the servers, [Admin] and the given number of programs.
func newPKI(dir string, programs int) (*PKI, error) {
	const valid = 24 * time.Hour
	p := &PKI{dir: dir}
	requests := []pki.Request{{CommonName: serverName, Hosts: []string{"127.0.0.1"}}, {CommonName: Admin}}
	for i := range programs {
		p.Users = append(p.Users, userName(i))
		requests = append(requests, pki.Request{CommonName: userName(i)})
	}

	ca, err := pki.NewAuthority("ca", valid)
	if err != nil {
		return nil, err
	}
	for _, r := range requests {
		r.Valid = valid
		issued, err := ca.Issue(r)
		if err != nil {
			return nil, err
		}
		if err := issued.Save(p.files(r.CommonName)); err != nil {
			return nil, err
		}
	}
	return p, ca.Save(p.files("ca"))
}

func userName(program int) string { return fmt.Sprint("program", program) }

func (p *PKI) files(name string) (cert, key string) {
	return filepath.Join(p.dir, name+".crt"), filepath.Join(p.dir, name+".key")
}

// ServerFiles returns the files that every server uses, with clients and with peers.
func (p *PKI) ServerFiles() (ca, cert, key string) {
	ca, _ = p.files("ca")
	cert, key = p.files(serverName)
	return ca, cert, key
}

// clientTLS returns the configuration of a user's connections.
func (p *PKI) clientTLS(user string) (config *tls.Config, err error) {
	if p != nil {
		ca, _ := p.files("ca")
		cert, key := p.files(user)
		config, err = sdk.LoadTLS(ca, cert, key)
	}
	return config, err
}
