package inspect

import (
	"context"
	"errors"
	"net/http"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
)

// loginRoute returns the route that exchanges a password for a read-only token. It needs no quorum.
func (a *API) loginRoute() httpx.Route {
	return httpx.Route{Access: httpx.Public, Body: httpx.SmallBody, OwnTurns: true, Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		token, err := a.logIn(q)
		if err == nil {
			send(w, http.StatusOK, map[string]string{"token": token})
			return
		}
		status := httpstatus.Of(err, httpstatus.Rule{Err: access.ErrThrottled, Status: http.StatusTooManyRequests})
		route{}.Refuse(w, q, status, err)
	})}
}

func (a *API) logIn(q *http.Request) (string, error) {
	var given struct {
		Name     string `json:"name"`
		Password string `json:"password"`
	}
	body, err := httpx.ReadBody(q.Body)
	if err == nil {
		err = httpx.DecodeJSON(body, &given)
	}
	if err != nil {
		// The decoder's error is not shown, because it may quote a part of the password.
		return "", newError(httpstatus.Of(err), "login_body")
	}
	ctx, cancel := context.WithTimeout(q.Context(), timeout)
	defer cancel()
	token, err := a.member.LogInReadOnly(ctx, given.Name, given.Password)
	switch {
	case errors.Is(err, auth.ErrFailed):
		return "", newError(http.StatusUnauthorized, "password")
	case errors.Is(err, auth.ErrNotEnabled):
		return "", newError(http.StatusBadRequest, "users_off")
	}
	return token, err
}
