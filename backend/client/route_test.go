package client_test

import (
	"testing"

	"fediversity.eu/tf-hosts/backend/client"
)

func TestRouteIsTrusted(t *testing.T) {
	for route, want := range map[client.Route]bool{
		{Host: "states.example.org", VerifiedTLS: true}: true,
		{Host: "states.example.org", Allowed: true}:     true,
		{Host: "localhost"}:                             true,
		{Host: "127.0.0.1"}:                             true,
		{Host: "127.8.9.10"}:                            true,
		{Host: "::1"}:                                   true,
		{Host: "/run/postgresql"}:                       true,
		{Host: "states.example.org"}:                    false,
		{Host: "localhost.example.org"}:                 false,
		{Host: "127.0.0.1.example.org"}:                 false,
		{Host: "10.0.0.1"}:                              false,
		{Host: "fe80::1"}:                               false,
		{Host: "0.0.0.0"}:                               false, // servertest.OtherMachine relies on this
		{}:                                              false,
	} {
		if got := route.IsTrusted(); got != want {
			t.Errorf("%+v: IsTrusted() = %v, want %v", route, got, want)
		}
	}
}
