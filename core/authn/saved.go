package authn

import (
	"encoding/json"
	"fmt"
	"time"
)

const savedVersion = 1

// savedLogins is the format in which a member keeps its simple tokens across a restart. Like the
// log, it holds only the digests of tokens and the hashes of passwords.
type savedLogins struct {
	Version  int          `json:"version"`
	Revision uint64       `json:"revision"` // the auth revision at which all logins were valid
	Logins   []savedLogin `json:"logins"`
}

type savedLogin struct {
	Digest   []byte    `json:"digest"`
	User     []byte    `json:"user"` // not a string, because a name need not be UTF-8
	Password []byte    `json:"password_hash"`
	Used     time.Time `json:"used"`
}

// Save encodes the simple tokens that are valid now, including the read-only ones. It returns nil
// if there are none.
func (k *LastKnown) Save() ([]byte, error) {
	state := k.users.cfg.State()
	saved := savedLogins{Version: savedVersion, Revision: state.Revision}
	for _, all := range []*sessions{k.users.sessions, k.readOnly} {
		for digest, s := range all.unexpired() {
			if s.isValid(state) && state.Added(s.user) <= s.revision {
				saved.Logins = append(saved.Logins, savedLogin{[]byte(digest), []byte(s.user), []byte(s.password), time.Unix(0, s.used.Load()).UTC()})
			}
		}
	}
	if len(saved.Logins) == 0 {
		return nil, nil
	}
	return json.Marshal(saved)
}

// Load makes the tokens that Save encoded valid as read-only tokens. The time since they were saved
// counts towards their expiry.
func (k *LastKnown) Load(data []byte) error {
	var saved savedLogins
	if err := json.Unmarshal(data, &saved); err != nil {
		return err
	}
	if saved.Version != savedVersion {
		return fmt.Errorf("unknown format version %d", saved.Version)
	}
	now := k.users.cfg.Now()
	for _, l := range saved.Logins {
		if l.Used.After(now) { // the clock was set back
			l.Used = now
		}
		k.readOnly.put(l.Digest, &session{user: string(l.User), password: string(l.Password), revision: saved.Revision}, l.Used)
	}
	return nil
}
