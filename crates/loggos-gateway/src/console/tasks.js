// Background work that ends with its view.

/** Waits for `ms`, and then until the tab is visible: a hidden tab puts no load on the cluster. */
async function pause(ms, signal) {
  do {
    await new Promise(resolve => setTimeout(resolve, ms));
  } while (document.hidden && !signal.aborted);
}

/** Runs `step` repeatedly until `signal` aborts. */
export async function poll(intervalMs, signal, step, onError) {
  while (!signal.aborted) {
    await step().catch(error => signal.aborted || onError(error));
    await pause(intervalMs, signal);
  }
}

/**
 * Returns a function that starts a task and aborts the previous one, so that a late response cannot
 * replace a newer one. A task's error is written to the element `alert`.
 */
export function latestOnly(viewSignal, alert) {
  let running;
  return async task => {
    running?.abort();
    running = new AbortController();
    const signal = AbortSignal.any([viewSignal, running.signal]);
    alert.textContent = "";
    try {
      await task(signal);
    } catch (error) {
      if (!signal.aborted) alert.textContent = error.message;
    }
  };
}
