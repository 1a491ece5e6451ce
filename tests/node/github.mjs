// Reads {secret, body} as JSON, and prints the signature that GitHub's library computes.
import { json } from "node:stream/consumers";
import { sign } from "@octokit/webhooks-methods";

const { secret, body } = await json(process.stdin);
process.stdout.write(await sign(secret, body));
