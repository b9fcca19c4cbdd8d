package main

import (
	"errors"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

func TestChooseUser(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		me, root error
		want     string
	}{
		{nil, nil, "me"},
		{nil, remote.ErrAuth, "me"},
		{remote.ErrAuth, nil, "root"},
		{remote.ErrAuth, remote.ErrAuth, "me"},
		{remote.ErrUnreachable, nil, "me"},
		{errNoAdministrator, nil, "root"},
		{errNoAdministrator, remote.ErrAuth, "me"},
	} {
		logins := map[string]error{"me": c.me, "root": c.root}
		got, err := chooseUser("me", func(user string) error { return logins[user] })
		if got != c.want || !errors.Is(err, logins[c.want]) {
			t.Errorf("%v: %s, %v; want %s", logins, got, err, c.want)
		}
	}
}
