package sdk

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/identity/clientenv"
)

// ConfigFromEnv returns the configuration that `muster ctl` takes from the environment. Each of
// these variables may also have the prefix ETCDCTL_, which has lower precedence:
//
//	MUSTERCTL_ENDPOINTS                 members, separated by commas; see below for the default
//	MUSTERCTL_CACERT                    file with the CAs to trust
//	MUSTERCTL_CERT, MUSTERCTL_KEY       files with the client certificate and its key
//	MUSTERCTL_INSECURE_TRANSPORT        false: use TLS even without these files
//	MUSTERCTL_INSECURE_SKIP_TLS_VERIFY  true: accept any server certificate
//	MUSTERCTL_USER                      NAME or NAME:PASSWORD
//	MUSTERCTL_PASSWORD                  the password for NAME
//	MUSTERCTL_AUTH_JWT_TOKEN            a token in place of user and password
//	MUSTERCTL_PROFILE                   a profile's name or path, or none; see below
//
// The agent's variables apply where those are unset: MUSTER_CACERT, MUSTER_CERT, MUSTER_KEY, and
// MUSTER_USER with MUSTER_PASSWORD_FILE.
//
// MUSTER_ENDPOINTS is used if MUSTERCTL_ENDPOINTS is unset; it is an error if it contradicts
// ETCDCTL_ENDPOINTS. Certificate and password files are read again when needed. Unlike the command,
// ConfigFromEnv neither asks for a missing password nor looks up MUSTERCTL_DISCOVERY_SRV: both are
// errors. All errors are [ErrInvalid] and name the variable.
//
// A profile from `muster ctl enroll` supplies the endpoints, the CAs and a certificate, unless the
// variables do. By default it is the user's profile "default", or else /var/lib/muster/profile. If
// endpoints are set, a profile is used only if they belong to its cluster, which can take up to a
// second to find out. With a user or a token, the profile's certificate is not presented. While a
// client with this Config is open, it renews the certificate and follows CA rotations and changes
// of membership.
//
// Without endpoints, a profile, TLS settings or a login, Endpoints is 127.0.0.1:2379, but the client
// prefers the socket of this host's agent if the process's Unix user has a grant there. If neither
// admits the client, a call fails with [ErrPermissionDenied] and names the command that grants
// access. The client looks again at each call, until one of the two has served it. It then never
// changes to the other.
func ConfigFromEnv() (Config, error) {
	var cfg Config
	for _, set := range []func(*Config) error{tlsFromEnv, endpointsFromEnv, loginFromEnv, profileFromEnv} {
		if err := set(&cfg); err != nil {
			return Config{}, fmt.Errorf("%w: %w", ErrInvalid, err)
		}
	}
	return cfg, nil
}

// variable is an environment variable. The zero value represents a variable that is not set.
type variable struct{ name, value string }

func lookupEnv(flag string) (v variable) {
	v.name, v.value = clientenv.Lookup(os.Getenv, flag)
	return v
}

func agentEnv(flag string) variable {
	name := "MUSTER_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
	if value := strings.TrimRight(os.Getenv(name), "\r"); value != "" {
		return variable{name, value}
	}
	return variable{}
}

func (v variable) boolean(unset bool) (bool, error) {
	if v.value == "" {
		return unset, nil
	}
	b, err := strconv.ParseBool(v.value)
	if err != nil {
		return false, fmt.Errorf("%s=%q: use true or false", v.name, v.value)
	}
	return b, nil
}

func endpointsFromEnv(cfg *Config) (err error) {
	if srv := lookupEnv("discovery-srv"); srv.value != "" {
		return fmt.Errorf("%s is not supported; unset it and set %s", srv.name, clientenv.MusterEndpoints)
	}
	if err := clientenv.CheckEndpoints(os.Getenv, cfg.usesTLS(), ParseEndpoints); err != nil {
		return fmt.Errorf("%w Unset one of the two", err)
	}
	list := lookupEnv("endpoints")
	if cfg.Endpoints, err = ParseEndpoints(cmp.Or(list.value, localnode.Port)); err != nil {
		return fmt.Errorf("%s: %w", list.name, err)
	}
	if len(cfg.Endpoints) == 0 {
		return fmt.Errorf("%s=%q contains no endpoint; use the form host:port", list.name, list.value)
	}
	if list.value == "" {
		cfg.guessed = &cfg.Endpoints[0]
	}
	return nil
}

func tlsFromEnv(cfg *Config) error {
	plain, err := lookupEnv("insecure-transport").boolean(true)
	if err != nil {
		return err
	}
	skipVerify, err := lookupEnv("insecure-skip-tls-verify").boolean(false)
	if err != nil {
		return err
	}
	file := func(flag string) variable { return cmp.Or(lookupEnv(flag), agentEnv(flag)) }
	ca, cert, key := file("cacert"), file("cert"), file("key")
	files := strings.Fields(ca.name + " " + cert.name + " " + key.name)
	if plain && !skipVerify && len(files) == 0 {
		return nil
	}
	cfg.TLSFrom = func() (*tls.Config, error) {
		t, err := LoadTLS(ca.value, cert.value, key.value)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", strings.Join(files, ", "), err)
		}
		t.InsecureSkipVerify = skipVerify
		return t, nil
	}
	_, err = cfg.TLSFrom()
	return err
}

func loginFromEnv(cfg *Config) error {
	user, password, token := lookupEnv("user"), lookupEnv("password"), lookupEnv("auth-jwt-token")
	var file variable
	if user.value == "" && token.value == "" {
		user, file = agentEnv("user"), agentEnv("password-file")
	}
	switch {
	case file.value != "" && user.value == "":
		return fmt.Errorf("%s is set without a user; set MUSTER_USER too", file.name)
	case file.value != "":
		cfg.Username = user.value
		cfg.PasswordFrom = func() (string, error) { return clientenv.ReadPassword(file.value) }
		var err error
		if cfg.Password, err = cfg.PasswordFrom(); err != nil {
			return fmt.Errorf("%s: %w", file.name, err)
		}
	case token.value != "" && user.value != "":
		return fmt.Errorf("%s and %s are both set; unset one", token.name, user.name)
	case password.value != "" && user.value == "":
		return fmt.Errorf("%s is set without a user; set MUSTERCTL_USER too", password.name)
	case token.value != "":
		cfg.Tokens = fixedToken(token.value)
	case password.value != "":
		cfg.Username, cfg.Password = user.value, password.value
	case user.value != "":
		var found bool
		if cfg.Username, cfg.Password, found = strings.Cut(user.value, ":"); !found || cfg.Username == "" {
			return fmt.Errorf("%s lacks a name or a password; use the form NAME:PASSWORD, or set MUSTERCTL_PASSWORD", user.name)
		}
	}
	return nil
}

// fixedToken is a TokenSource that cannot renew its token.
type fixedToken string

func (t fixedToken) Token(context.Context) (string, error) { return string(t), nil }
func (fixedToken) Refused(context.Context, string) bool    { return false }
