// An OpenID Connect provider with the authorization code flow and refresh tokens, with a login link per account.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");

/** Listens at `issuer`. `accounts` maps names to groups, and is read again for every token. */
export async function startProvider(issuer, audience, accounts) {
  const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  /** The account and the nonce of each code, which also serves as the refresh token. */
  const grants = new Map();

  function idToken({ name, nonce }) {
    const iat = Math.floor(Date.now() / 1000);
    const person = { sub: name, email: `${name}@example.org`, email_verified: true, groups: accounts[name] };
    const claims = { iss: issuer, aud: audience, iat, exp: iat + 3600, nonce, ...person };
    const message = `${encode({ alg: "RS256", kid: "1" })}.${encode(claims)}`;
    return `${message}.${sign("sha256", Buffer.from(message), privateKey).toString("base64url")}`;
  }

  /** Each returns JSON, or HTML as a string. */
  const routes = {
    "/.well-known/openid-configuration": () => ({
      issuer,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      jwks_uri: `${issuer}/keys`,
      id_token_signing_alg_values_supported: ["RS256"],
    }),
    "/keys": () => ({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "1", alg: "RS256", use: "sig" }] }),
    "/authorize": (query) => {
      const link = (name) => {
        const code = randomUUID();
        grants.set(code, { name, nonce: query.get("nonce") ?? undefined });
        const reply = new URLSearchParams({ code, state: query.get("state") });
        return `<p><a href="${query.get("redirect_uri")}?${reply}">${name}</a></p>`;
      };
      return Object.keys(accounts).map(link).join("");
    },
    "/token": (form) => {
      const code = form.get("code") ?? form.get("refresh_token");
      const tokens = { access_token: "opaque", refresh_token: code, id_token: idToken(grants.get(code)) };
      return { token_type: "Bearer", expires_in: 3600, ...tokens };
    },
  };

  // The browser sends the proxy's large cookies to every port of the host.
  const server = createServer({ maxHeaderSize: 1 << 17 }, async (request, response) => {
    const url = new URL(request.url, issuer);
    const parameters = request.method === "POST" ? new URLSearchParams(await text(request)) : url.searchParams;
    const body = routes[url.pathname]?.(parameters) ?? "<p>Another site</p>";
    const isPage = typeof body === "string";
    response.setHeader("Content-Type", isPage ? "text/html" : "application/json");
    response.end(isPage ? body : JSON.stringify(body));
  });
  const { hostname, port } = new URL(issuer);
  await once(server.listen(port, hostname), "listening");
}
