"""One vLLM engine: for each numbered prompt, the time to its first token and the text after it, as lines of JSON.

python ask.py MODEL CONNECTOR_JSON NUMBER...
"""

import json
import sys
import time

from vllm import LLM, SamplingParams


def main() -> None:
    model, connector, *numbers = sys.argv[1:]
    engine = LLM(
        model,
        dtype="float32",
        max_model_len=2048,
        enforce_eager=True,
        disable_log_stats=True,
        kv_transfer_config=json.loads(connector),
    )
    first, more = SamplingParams(temperature=0, max_tokens=1), SamplingParams(temperature=0, max_tokens=16)
    engine.generate(["A warm-up that shares nothing with the rest."], first, use_tqdm=False)
    for number in numbers:
        prompt = f"Chapter {number}. " + f"The town number {number} lies by a river, and its people weave. " * 76
        prompt += "Q: Where does it lie? A:"
        began_s = time.monotonic()
        (answer,) = engine.generate([prompt], first, use_tqdm=False)
        first_token_s = time.monotonic() - began_s
        text = engine.generate([prompt], more, use_tqdm=False)[0].outputs[0].text
        found = {"tokens": len(answer.prompt_token_ids), "cached": answer.num_cached_tokens}
        print("answer", json.dumps({**found, "first_token_s": first_token_s, "text": text}), flush=True)


if __name__ == "__main__":
    main()
