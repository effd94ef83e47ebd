package connect

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/sdk"
)

// Access is how to reach a cluster, as flags, variables or a file say it. Only Endpoints is needed.
type Access struct {
	Endpoints []string
	// CA, Cert and Key are files: authorities to verify members with, and a client certificate. They are read again for each new
	// connection.
	CA, Cert, Key string
	// TLS is spoken to endpoints that don't say whether it is, as it is with any of the files.
	TLS bool
	// ServerName is what the members' certificates are for, if it isn't the endpoint's host.
	ServerName string
	// AnyCertificate takes members for what they say they are.
	AnyCertificate bool
	// User is NAME or NAME:PASSWORD. In the second form it has no use for Password and PasswordFile.
	User     string
	Password string
	// PasswordFile is read again for each login.
	PasswordFile string
	// Ask, if set, asks for the password of a NAME that has none here.
	Ask func() (string, error)
	// Said is where the TLS files were named, for errors.
	Said string
}

// AddFlags adds the flags that say how to reach a cluster to a command that runs on its own for long.
func (a *Access) AddFlags(f *pflag.FlagSet) {
	f.StringVar(&a.CA, "cacert", "", "certificates to verify the members with")
	f.StringVar(&a.Cert, "cert", "", "client certificate")
	f.StringVar(&a.Key, "key", "", "client certificate's key")
	f.StringVar(&a.User, "user", "", "user to log in as: NAME with --password-file, or NAME:PASSWORD")
	f.StringVar(&a.PasswordFile, "password-file", "", "file with the user's password in its first line")
}

// Config is the SDK's configuration. It reads the files, so that mistakes show before anything is connected.
func (a Access) Config() (sdk.Config, error) {
	cfg := sdk.Config{Endpoints: a.Endpoints}
	t, err := a.TLSConfig()
	if err != nil {
		return cfg, err
	}
	if t != nil {
		cfg.TLSFrom = a.TLSConfig
	}
	if a.PasswordFile != "" {
		cfg.PasswordFrom = func() (string, error) { return ReadPassword(a.PasswordFile) }
	}
	cfg.Username, cfg.Password, err = a.login()
	return cfg, err
}

// TLSConfig is nil where nothing asks for TLS; https endpoints then use the system's authorities.
func (a Access) TLSConfig() (*tls.Config, error) {
	if !a.TLS && a.CA+a.Cert+a.Key == "" && !a.AnyCertificate {
		return nil, nil
	}
	cfg, err := sdk.LoadTLS(a.CA, a.Cert, a.Key)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.Said, err)
	}
	cfg.InsecureSkipVerify, cfg.ServerName = a.AnyCertificate, a.ServerName
	return cfg, nil
}

func (a Access) login() (user, password string, err error) {
	switch {
	case a.PasswordFile != "" && a.User == "":
		return "", "", errors.New("a password file without a user: give both")
	case a.PasswordFile != "":
		password, err = ReadPassword(a.PasswordFile)
		return a.User, password, err
	case a.Password != "":
		return a.User, a.Password, nil
	}
	user, password, given := strings.Cut(a.User, ":")
	if !given && user != "" && a.Ask != nil {
		password, err = a.Ask()
	}
	return user, password, err
}
