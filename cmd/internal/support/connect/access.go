package connect

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/sdk"
)

// Access holds the settings for connecting to a cluster. Only Endpoints or Profile is required.
type Access struct {
	Endpoints []string
	// CA, Cert and Key are file paths. CA holds the CA certificates for verifying members, Cert the
	// client certificate, and Key the client's private key. The files are read again for each new
	// connection.
	CA, Cert, Key string
	// TLS enables TLS for endpoints without a scheme. Setting CA, Cert or Key also enables TLS.
	TLS bool
	// ServerName, if set, is the name to verify in members' certificates instead of the endpoint's
	// host.
	ServerName string
	// AnyCertificate disables verification of the members' certificates.
	AnyCertificate bool
	// User is NAME or NAME:PASSWORD. It is split at the colon only if Password and PasswordFile are
	// empty.
	User     string
	Password string
	// PasswordFile is read again for each login.
	PasswordFile string
	// Ask, if set, prompts for the password when none is configured.
	Ask func() (string, error)
	// Said names the flags or configuration fields that supplied CA, Cert and Key. Error messages
	// about those files start with this text.
	Said string
	// Profile, if set, supplies the endpoints unless Endpoints is set, and TLS unless CA, Cert, Key or
	// AnyCertificate is set.
	Profile *profile.Profile
	// Anonymous withholds the profile's certificate, so that no call can act as its identity. Setting
	// User has the same effect.
	Anonymous bool
}

// AddFlags defines the TLS and login flags of a daemon.
func (a *Access) AddFlags(f *pflag.FlagSet) {
	f.StringVar(&a.CA, "cacert", "", "CA certificates used to verify the members")
	f.StringVar(&a.Cert, "cert", "", "client certificate")
	f.StringVar(&a.Key, "key", "", "private key for --cert")
	f.StringVar(&a.User, "user", "", "user to log in as: NAME with --password-file, or NAME:PASSWORD")
	f.StringVar(&a.PasswordFile, "password-file", "", "file whose first line is the user's password")
}

// Config returns the SDK configuration. It reads the files, so that errors are detected before
// connecting.
func (a Access) Config() (sdk.Config, error) {
	cfg := sdk.Config{Endpoints: a.Endpoints}
	if a.Profile != nil {
		a.Profile.Via(a.Endpoints...)
		if len(a.Endpoints) == 0 {
			cfg.Endpoints = a.Profile.Endpoints()
		}
	}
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

// SetsTLS reports whether a has TLS settings that take precedence over a profile.
func (a Access) SetsTLS() bool { return a.CA+a.Cert+a.Key != "" || a.AnyCertificate }

// TLSConfig returns the TLS configuration, or nil if no TLS option is set. With a nil
// configuration, https endpoints are verified with the system's CAs.
func (a Access) TLSConfig() (*tls.Config, error) {
	switch {
	case a.SetsTLS():
	case a.Profile != nil && (a.Anonymous || a.User != ""):
		return a.Profile.AnonymousTLSConfig()
	case a.Profile != nil:
		return a.Profile.TLSConfig()
	case !a.TLS:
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
		return "", "", errors.New("a password file is set without a user name: specify the user too")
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
