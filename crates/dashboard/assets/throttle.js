// Limits how often a view is drawn while data streams in.

const INTERVAL_MS = 400;

/**
 * Returns a function that schedules `draw`, unless it is scheduled already.
 * @param {() => void} draw
 * @param {AbortSignal} signal Nothing is drawn once it is aborted.
 */
export function throttle(draw, signal) {
  let timer = 0;
  return () => {
    timer ||= setTimeout(() => {
      timer = 0;
      if (!signal.aborted) draw();
    }, INTERVAL_MS);
  };
}
