# Nix 2.35 copies a flake or an input to the store only if a derivation or the printed result refers to it. With the lazy
# trees of Determinate Nix, its path is also random until then. These functions prepare a text for use after the
# evaluation. The program and the Nix library both use them.
let
  inherit (builtins) attrNames attrValues concatLists filter isList listToAttrs match pathExists replaceStrings split storeDir;

  storePathsIn = text: concatLists (filter isList (split "(${storeDir}/[0-9a-z]{32}-[A-Za-z0-9+._=-]+)" text));
  # The result of fetchFromGitHub has the same name. It may not be built yet, and a pure evaluation cannot read it.
  isSource = path: match "${storeDir}/[0-9a-z]{32}-source" path != null && pathExists path;
  copy = path: { name = path; value = builtins.path { inherit path; name = "source"; }; };
in
rec {
  # Returns { PATH = COPY; } for each source that a text names. Using a COPY can read the whole source, so share the result.
  copiesFor = text: listToAttrs (map copy (filter isSource (storePathsIn text)));

  # Returns a text with such copies in place of their sources.
  withCopies = copies: replaceStrings (attrNames copies) (attrValues copies);

  # Returns a text whose sources are in the store.
  stored = text: withCopies (copiesFor text) text;

  # The same for a value that JSON can represent. Its strings lose their context.
  storedValue = value: builtins.fromJSON (builtins.unsafeDiscardStringContext (stored (builtins.toJSON value)));

  # The same for builtins.toFile, which in Determinate Nix refuses a text with a lazy tree in its context.
  storedForFile =
    text:
    let
      copies = copiesFor text;
      otherContext = removeAttrs (builtins.getContext text) (attrNames copies);
    in
    builtins.appendContext (withCopies copies (builtins.unsafeDiscardStringContext text)) otherContext;
}
