"""Streams a reply from a small model that runs in the worker, on the CPU."""

import asyncio
import os
from collections.abc import AsyncIterator

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

MODEL = os.environ.get("MODEL", "HuggingFaceTB/SmolLM2-135M-Instruct")
TOKENS_MAX = 256
TEMPERATURE = 0.3

tokenizer = AutoTokenizer.from_pretrained(MODEL)
network = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32).requires_grad_(False)


async def model(messages: list[dict[str, str]]) -> AsyncIterator[str]:
    """Yield the reply's text. Each token is computed on demand, so a stopped turn uses no more CPU."""
    prompt = tokenizer.apply_chat_template(messages, add_generation_prompt=True, return_dict=True)
    unread, cache = torch.tensor([prompt["input_ids"]]), None
    tokens, sent = [], 0
    for _ in range(TOKENS_MAX):
        output = await asyncio.to_thread(network, unread, past_key_values=cache, logits_to_keep=1)
        cache = output.past_key_values
        unread = torch.multinomial(torch.softmax(output.logits[:, -1] / TEMPERATURE, -1), 1)
        if unread.item() == tokenizer.eos_token_id:
            return
        tokens.append(unread.item())
        text = tokenizer.decode(tokens)
        if not text.endswith("\N{REPLACEMENT CHARACTER}"):  # a character can span several tokens
            yield text[sent:]
            sent = len(text)
