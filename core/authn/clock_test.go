package authn

import (
	"testing"
	"time"
)

var wrongClocks = []time.Duration{-9600 * time.Hour, -6 * time.Minute, 6 * time.Minute, 9600 * time.Hour}

func TestACurrentMemberIgnoresTheTimestampOfALogin(t *testing.T) {
	for _, skew := range wrongClocks {
		m := newMember(t, "", 0)
		m.cfg.CurrentAt = func() time.Time { return m.now.Add(-time.Second) }
		m.sessions.latest = func() time.Time { return m.now.Add(skew) }

		m.Learn(m.state, "ann", Digest("new"), m.now.Add(skew))
		m.after(DefaultTTL, "new.9", nil)
		m.after(DefaultTTL+1, "new.9", ErrInvalidToken)
	}
}

func TestCatchingUpRevivesNoLoginFromAWrongClock(t *testing.T) {
	m := newMember(t, "", 0)
	m.cfg.CurrentAt = func() time.Time { return m.now.Add(-DefaultTTL - 1) }
	for _, skew := range wrongClocks {
		m.Learn(m.state, "ann", Digest("old"), m.now.Add(skew))
		m.after(0, "old.9", ErrInvalidToken)
	}

	// A leader that is eight hours fast stamped this login eight hours ago.
	m.Learn(m.state, "ann", Digest("old"), m.now)
	m.sessions.latest = func() time.Time { return m.now.Add(8 * time.Hour) }
	m.after(0, "old.9", ErrInvalidToken)
}

func TestSettingTheClockBackProlongsNoToken(t *testing.T) {
	m := newMember(t, "", 0)
	m.Learn(m.state, "ann", Digest("idle"), m.now)
	m.Learn(m.state, "ann", Digest("busy"), m.now)

	m.sessions.uptime = func() time.Duration { return time.Minute }
	m.after(-8*time.Hour, "busy.9", nil)

	m.sessions.uptime = func() time.Duration { return DefaultTTL + 1 }
	m.after(0, "busy.9", nil)
	m.after(0, "idle.9", ErrInvalidToken)
}

func TestSignedTokensFollowTheMajorityOfTheClocks(t *testing.T) {
	spec := "jwt,sign-method=HS256,priv-key=" + keyFile(t, []byte("secret"))
	for _, skew := range wrongClocks {
		right, wrong := newMember(t, spec, 0), newMember(t, spec, 0)
		wrong.now, wrong.cfg.ClockSkew = wrong.now.Add(skew), func() time.Duration { return skew }

		for m, token := range map[*member]string{right: wrong.sign("ann", 7), wrong: right.sign("ann", 7)} {
			m.after(DefaultTTL-time.Second, token, nil)
			m.after(time.Second, token, ErrInvalidToken)
		}
	}
}
