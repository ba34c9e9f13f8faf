// The status of the cluster's tier, which all views share.

import { request } from "./api.js";

const AGE_MS_MAX = 5000;

let latest;
let requestedAt = 0;

/** Returns the last known status, or null without a tier. Waits only if none is known yet. */
export async function currentTier(signal) {
  if (!latest || performance.now() - requestedAt > AGE_MS_MAX) {
    requestedAt = performance.now();
    // The caller's own requests report a cluster that is unreachable.
    const refresh = request("api/v1/cluster/tier", { signal }).then(of => (latest = of), () => {});
    if (!latest) await refresh;
  }
  signal.throwIfAborted();
  return latest?.tier ?? null;
}
