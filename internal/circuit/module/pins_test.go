package module

import (
	"strings"
	"testing"
)

func TestWhichSourcesArePinned(t *testing.T) {
	commit, sum := strings.Repeat("a", 40), strings.Repeat("b", 64)
	const git, registry = "git::https://example.org/m.git//sub", "example.org:8443/a/b/c"
	for r, want := range map[record]bool{
		{}:                            true,
		{Source: "./a:b"}:             true,
		{Source: "file:///srv/m"}:     true,
		{Source: git}:                 false,
		{Source: git + "?ref=v1.0.0"}: false,
		{Source: git + "?ref=aaaaaaa", Version: commit}:              false,
		{Source: git + "?ref=" + commit, Version: commit}:            true,
		{Source: git + "?depth=1&ref=" + commit, Version: sum[:40]}:  false,
		{Source: "hg::https://example.org/m?rev=tip"}:                false,
		{Source: "hg::https://example.org/m?rev=" + commit}:          true,
		{Source: "https://example.org/m.zip?ref=" + commit}:          false,
		{Source: "https://example.org/m.zip?checksum=file:sums"}:     false,
		{Source: "https://example.org/m.zip?checksum=sha256:" + sum}: true,
		{Source: "gcs::https://example.org/m.zip"}:                   false,
		{Source: "s3::https://example.org/m.zip?version=3"}:          true,
		{Source: "oci://example.org/m?tag=v1"}:                       false,
		{Source: "oci://example.org/m?digest=sha256:" + sum}:         true,
		{Source: registry, Version: "1.2.3"}:                         false,
		{Source: registry, Version: "1.2.3", constraint: "~> 1.2"}:   false,
		{Source: registry, Version: "1.2.3", constraint: "= 1.2.3"}:  true,
	} {
		if pin := r.missingPin(); (pin == "") != want {
			t.Errorf("%+v needs %q; want pinned: %t", r, pin, want)
		}
	}
}
